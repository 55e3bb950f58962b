"""Uses `tercet kafka` through confluent-kafka or kafka-python: library.py LIBRARY SCENARIO GATEWAYS [ARGUMENT...]."""

import itertools
import json
import sys
import threading
import time

LIBRARY, SCENARIO, GATEWAYS, *ARGUMENTS = sys.argv[1:]
LIMIT = 50
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


class Confluent:
    null_header = (("nothing", None),)
    timeout_setting = "socket.timeout.ms"

    def __init__(self):
        import confluent_kafka

        self.kafka = confluent_kafka

    def producer(self, codec="none", **more):
        settings = {"bootstrap.servers": GATEWAYS, "enable.idempotence": True, "compression.type": codec}
        return self.kafka.Producer(settings | more)

    def send(self, producer, topic, record, done):
        key, value, headers, timestamp = record

        def report(error, message):
            done(error or message.offset())

        producer.produce(topic, value, key, headers=headers, timestamp=timestamp, on_delivery=report)
        producer.poll(0)

    def consumer(self, group="unused"):
        settings = {"bootstrap.servers": GATEWAYS, "group.id": group, "enable.auto.commit": False}
        return self.kafka.Consumer(settings | {"auto.offset.reset": "earliest"})

    def assign(self, consumer, topic, offset):
        consumer.assign([self.kafka.TopicPartition(topic, 0, offset)])

    def range(self, consumer, topic):
        return consumer.get_watermark_offsets(self.kafka.TopicPartition(topic, 0), LIMIT)

    def poll(self, consumer):
        messages = consumer.consume(100, 0.05)
        assert not any(message.error() for message in messages), [message.error() for message in messages]
        return [(it.offset(), (it.key(), it.value(), it.headers() or [], it.timestamp()[1])) for it in messages]

    def commit(self, consumer):
        consumer.commit(asynchronous=False)

    def create(self, topic, settings):
        from confluent_kafka.admin import AdminClient, NewTopic

        self.admin = AdminClient({"bootstrap.servers": GATEWAYS})
        self.admin.create_topics([NewTopic(topic, 1, config=settings)])[topic].result(LIMIT)

    def delete(self, topic):
        """Returns the remaining topics."""
        self.admin.delete_topics([topic])[topic].result(LIMIT)
        return list(self.admin.list_topics(timeout=LIMIT).topics)


class KafkaPython:
    # Its producer refuses them.
    null_header = ()
    timeout_setting = "request_timeout_ms"

    def __init__(self):
        import kafka

        self.kafka = kafka

    def producer(self, codec="none", **more):
        compression = None if codec == "none" else codec
        return self.kafka.KafkaProducer(bootstrap_servers=GATEWAYS.split(","), compression_type=compression, **more)

    def send(self, producer, topic, record, done):
        key, value, headers, timestamp = record
        future = producer.send(topic, value, key, headers, timestamp_ms=timestamp)
        future.add_callback(lambda metadata: done(metadata.offset)).add_errback(done)

    def consumer(self, group=None):
        settings = {"group_id": group, "enable_auto_commit": False, "auto_offset_reset": "earliest"}
        return self.kafka.KafkaConsumer(bootstrap_servers=GATEWAYS.split(","), **settings)

    def assign(self, consumer, topic, offset):
        consumer.assign([self.kafka.TopicPartition(topic, 0)])
        consumer.seek(self.kafka.TopicPartition(topic, 0), offset)

    def range(self, consumer, topic):
        partition = self.kafka.TopicPartition(topic, 0)
        return consumer.beginning_offsets([partition])[partition], consumer.end_offsets([partition])[partition]

    def poll(self, consumer):
        messages = [message for messages in consumer.poll(500).values() for message in messages]
        return [(it.offset, (it.key, it.value, list(it.headers), it.timestamp)) for it in messages]

    def commit(self, consumer):
        consumer.commit()

    def create(self, topic, settings):
        self.admin = self.kafka.KafkaAdminClient(bootstrap_servers=GATEWAYS)
        self.admin.create_topics([self.kafka.admin.NewTopic(topic, 1, 1, topic_configs=settings)])

    def delete(self, topic):
        """Returns the remaining topics."""
        self.admin.delete_topics([topic])
        return self.admin.list_topics()


client = Confluent() if LIBRARY == "confluent-kafka" else KafkaPython()


def publish(producer, topic, records):
    offsets = []
    for record in records:
        client.send(producer, topic, record, offsets.append)
    producer.flush(LIMIT)
    assert [type(offset) for offset in offsets] == [int] * len(records), offsets
    return list(zip(offsets, records))


def expect(consumer, expected):
    read, deadline = [], time.monotonic() + LIMIT
    while len(read) < len(expected) and time.monotonic() < deadline:
        read += client.poll(consumer)
    assert read == expected, (read, expected)


def records():
    """Prints the offsets of each topic."""
    headers = [("a", b"1"), ("b", b""), ("a", b"2"), ("key", b"k"), ("tercet.id", b"7"), *client.null_header]
    # Clients compress only what becomes smaller.
    first = [(b"key", b"value " * 500, headers, 1_700_000_000_123), (None, b"", headers, 1000), (b"", None, [], 5)]
    plain, offsets = [(None, b"plain", [], 2000)], {}
    for codec in CODECS:
        topic, producer = f"{LIBRARY}.{codec}", client.producer(codec)
        before = publish(producer, topic, first)
        [(gap, _)] = publish(producer, "other", plain)
        after = publish(producer, topic, first)
        publish(producer, "other", plain)
        alone = client.consumer()
        start, end = client.range(alone, topic)
        assert (start, end) == (1, after[-1][0] + 1)
        for offset, expected in [(start, before + after), (gap, after)]:
            client.assign(alone, topic, offset)
            expect(alone, expected)
        client.assign(alone, topic, end)
        assert client.poll(alone) == []
        last = publish(producer, topic, plain)
        expect(alone, last)
        alone.close()
        offsets[topic] = [offset for offset, _ in before + after + last]
        # The second member of a group continues in a gap, and the third at the end.
        expected = before + after + last
        for _ in range(3):
            member = client.consumer(f"group of {codec}")
            member.subscribe([topic])
            expect(member, expected)
            client.commit(member)
            member.close()
            publish(producer, "other", plain)
            expected = publish(producer, topic, plain)
            offsets[topic].append(expected[0][0])
    print(json.dumps(offsets))


def numbers():
    """Publishes 0, 1, ... to each topic until its input ends. Prints their count, and the longest pause."""
    # Only this timeout ends a request to a frozen gateway.
    producer = client.producer(**{client.timeout_setting: 2000})
    results, times = [], {topic: [] for topic in ARGUMENTS}
    reader = threading.Thread(target=sys.stdin.read)
    reader.start()
    count = 0
    while reader.is_alive():
        for topic in ARGUMENTS:

            def done(result, topic=topic):
                results.append(result)
                times[topic].append(time.monotonic())

            client.send(producer, topic, (None, str(count).encode(), [], 1), done)
        count += 1
        time.sleep(0.002)
    producer.flush(LIMIT)
    errors = [result for result in results if not isinstance(result, int)]
    assert (len(results), errors[:3]) == (count * len(ARGUMENTS), [])
    pause = max(later - earlier for own in times.values() for earlier, later in itertools.pairwise(own))
    print(json.dumps({"count": count, "pause": pause}))


def refused(future):
    return future.exception(LIMIT).args[0].code()


def tools():
    """The administration of confluent-kafka."""
    from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
    from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

    admin, started = AdminClient({"bootstrap.servers": GATEWAYS}), int(time.time() * 1000)
    publish(client.producer(), "other", [(None, b"0", [], 1)])
    events = publish(client.producer(), "orders", [(None, b"1", [], 1), (None, b"2", [], 2)])
    compacted = NewTopic("state", 1, config={"cleanup.policy": "compact"})
    created = admin.create_topics([NewTopic("new", 3), NewTopic("orders", 1), compacted])
    assert [created[name].result(LIMIT) for name in ["new", "state"]] == [None, None]
    assert refused(created["orders"]) == 36
    assert sorted(admin.list_topics(timeout=LIMIT).topics) == ["new", "orders", "other", "state"]
    admin.create_partitions([NewPartitions("new", 5)])["new"].result(LIMIT)
    assert len(admin.list_topics("new", LIMIT).topics["new"].partitions) == 5
    [configs] = admin.describe_configs([ConfigResource("topic", "orders")]).values()
    assert configs.result(LIMIT)["cleanup.policy"].value == "delete"

    member = client.consumer("mail er")
    for when, expected in [(started - 60_000, events[0][0]), (started + 3_600_000, -1)]:
        assert member.offsets_for_times([TopicPartition("orders", 0, when)], LIMIT)[0].offset == expected
    member.subscribe(["orders"])
    expect(member, events)
    client.commit(member)
    [described] = admin.describe_consumer_groups(["mail er"])["mail er"].result(LIMIT).members
    assert [partition.topic for partition in described.assignment.topic_partitions] == ["orders"]
    assert refused(admin.delete_consumer_groups(["mail er"])["mail er"]) == 68
    member.close()

    def committed():
        found = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("mail er")])["mail er"]
        return [(it.topic, it.offset) for it in found.result(LIMIT).topic_partitions]

    assert [group.group_id for group in admin.list_consumer_groups().result(LIMIT).valid] == ["mail er"]
    assert committed() == [("orders", events[1][0] + 1)]
    reset = ConsumerGroupTopicPartitions("mail er", [TopicPartition("orders", 0, events[1][0])])
    admin.alter_consumer_group_offsets([reset])["mail er"].result(LIMIT)
    assert committed() == [("orders", events[1][0])]
    admin.delete_consumer_groups(["mail er"])["mail er"].result(LIMIT)
    assert (committed(), refused(admin.delete_consumer_groups(["mail er"])["mail er"])) == ([], 69)


def again():
    """Creates, fills and deletes a topic twice, with the same group."""
    for value in [b"old", b"new"]:
        client.create("state", {"cleanup.policy": "compact"})
        producer = client.producer()
        expected = publish(producer, "state", [(b"key", value, [], 1)])
        member = client.consumer("readers")
        member.subscribe(["state"])
        expect(member, expected)
        client.commit(member)
        member.close()
        publish(producer, "state", [(b"key", b"unread", [], 1)])
        # Its requests for metadata would create the topic again.
        producer.close()
        assert client.delete("state") == []


def settings():
    """Asks before it creates, as Connect does, and changes the settings. The log keeps everything."""
    from confluent_kafka import TopicCollection
    from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

    def wait(futures):
        [future] = futures.values()
        return future.result(LIMIT)

    def show():
        found = wait(admin.describe_configs([ConfigResource("topic", "asked")]))
        return [found[name].value for name in ["cleanup.policy", "retention.ms"]]

    admin = AdminClient({"bootstrap.servers": GATEWAYS})
    assert refused(admin.describe_topics(TopicCollection(["asked"]))["asked"]) == 3
    client.create("asked", {"retention.ms": "1000"})
    assert show() == ["delete", "-1"]
    entry = ConfigEntry("cleanup.policy", "compact", incremental_operation=AlterConfigOpType.APPEND)
    wait(admin.incremental_alter_configs([ConfigResource("topic", "asked", incremental_configs=[entry])]))
    assert show() == ["delete,compact", "-1"]
    wait(admin.alter_configs([ConfigResource("topic", "asked", {"cleanup.policy": "compact"})]))
    assert show() == ["compact", "-1"]


def kept():
    """Creates a compacted topic with a login."""
    from confluent_kafka.admin import AdminClient, NewTopic

    name, password, topic = ARGUMENTS
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
    admin = AdminClient(login | {"bootstrap.servers": GATEWAYS, "sasl.username": name, "sasl.password": password})
    admin.create_topics([NewTopic(topic, 1, config={"cleanup.policy": "compact"})])[topic].result(LIMIT)


def transaction():
    """Prints the error, and how long it has taken."""
    started = time.monotonic()
    try:
        if LIBRARY == "confluent-kafka":
            client.producer(**{"transactional.id": "a"}).init_transactions(LIMIT)
        else:
            client.kafka.KafkaProducer(bootstrap_servers=GATEWAYS, transactional_id="a").init_transactions()
    except Exception as error:  # noqa: BLE001
        print(f"{error!r} after {time.monotonic() - started:.3f} s")


globals()[SCENARIO]()
