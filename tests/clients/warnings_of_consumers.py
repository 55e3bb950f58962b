"""A consumer warns of each mistake that its program could overlook. `python_programs.rs` starts the node."""

import logging
import os
import subprocess
import sys
import unittest

import tercet

CLUSTER = tercet.Cluster()

# The program ends with a warning that waits: the consumer has ended before the deletion was noticed.
PROGRAM = """
import logging, logging.handlers, queue, sys, tercet
cluster = tercet.Cluster()
consumer = cluster.consumer(sys.argv[1], "last")
with cluster.publisher() as publisher:
    publisher.publish("last", "x")
event, outputs = consumer.begin()
cluster.delete_consumer(sys.argv[1])
try:
    consumer.commit(outputs)
except tercet.Error:
    sys.exit(75)
logger = logging.getLogger("tercet")
"""


def run_program(name: str, ending: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", PROGRAM + ending, name]
    for _ in range(100):
        program = subprocess.run(command, capture_output=True, text=True, check=False)
        # 75: the consumer's thread has noticed the deletion, so the program got an error in place of a warning.
        if program.returncode != 75:
            return program
    raise AssertionError(f"each commit has failed: {program.stderr}")


def read_bodies(topic: str) -> list[bytes]:
    return [event.body for event in CLUSTER.subscribe(topic, start="earliest", until_end=True)]


class Names(unittest.TestCase):
    def test_consumer_warns_of_outputs_of_its_predecessor(self) -> None:
        for name, open_consumer in [("relay", CLUSTER.consumer), ("shared-relay", CLUSTER.shared_consumer)]:
            with open_consumer(name, f"{name}.*") as first, CLUSTER.publisher() as publisher:
                publisher.publish(f"{name}.in", "1")
                attempt = first.begin()
                assert attempt
                attempt[1].send(f"{name}.out", "2")
                first.commit(attempt[1])
                first.flush()
                publisher.publish(f"{name}.in", "3")
            CLUSTER.delete_consumer(name)
            with self.assertLogs("tercet") as logs, open_consumer(name, f"{name}.*") as second:
                self.assertEqual({next(second).body, next(second).body}, {b"1", b"3"})
            self.assertIn(f"an earlier consumer or publisher with the name '{name}'", logs.output[0])

    def test_consumer_warns_of_a_predecessor_of_the_other_kind(self) -> None:
        kinds = [CLUSTER.consumer, CLUSTER.shared_consumer]
        for name, (open_first, open_second) in [("to-shared", kinds), ("to-plain", kinds[::-1])]:
            with open_first(name, f"{name}.*") as first, CLUSTER.publisher() as publisher:
                publisher.publish(f"{name}.in", "1")
                attempt = first.begin()
                assert attempt
                attempt[1].send(f"{name}.out", "2")
                first.commit(attempt[1])
                first.flush()
            CLUSTER.delete_consumer(name)
            with self.assertLogs("tercet") as logs, open_second(name, f"{name}.*") as second:
                self.assertEqual({next(second).body, next(second).body}, {b"1", b"2"})
            self.assertIn(f"an earlier consumer or publisher with the name '{name}'", logs.output[0])

    def test_consumer_warns_of_older_events_that_it_gets(self) -> None:
        # In the archive, a predecessor's output can look like this event.
        with CLUSTER.publisher("heir") as publisher:
            publisher.publish("heirloom", "1")
        subprocess.run([os.environ["TEST_TERCET"], "producer", "delete", "heir"], check=True, capture_output=True)
        with self.assertLogs("tercet") as logs, CLUSTER.consumer("heir", "heirloom") as consumer:
            self.assertEqual(next(consumer).body, b"1")
        self.assertIn("an earlier consumer or publisher with the name 'heir'", logs.output[0])

    def test_reader_of_all_topics_copies_no_dead_letter(self) -> None:
        with CLUSTER.consumer("audit", ["*", "other.dead-letter"], start="latest") as consumer:
            with CLUSTER.publisher() as publisher:
                publisher.publish("other.dead-letter", "x")
            consumer.begin()
            with self.assertLogs("tercet") as logs:
                consumer.fail(tercet.Reject("unreadable"))
        self.assertIn("skipped the dead letter", logs.output[0])
        self.assertEqual(read_bodies("audit.dead-letter"), [])


class LastWarnings(unittest.TestCase):
    def test_queue_without_a_listener_hides_no_warning(self) -> None:
        ending = "logger.addHandler(logging.handlers.QueueHandler(queue.Queue()))\ndel consumer"
        self.assertIn("consumer 'queued' has ended", run_program("queued", ending).stderr)

    def test_closed_file_hides_no_warning(self) -> None:
        ending = "logging.basicConfig(filename='/dev/null', filemode='w')\nlogging.shutdown()"
        self.assertIn("consumer 'late' has ended", run_program("late", ending).stderr)
        self.assertIn("consumer 'closed' has ended", run_program("closed", ending + "\nconsumer.close()").stderr)

    def test_disabled_logger_hides_no_warning(self) -> None:
        endings = ["logger.disabled = True", "logger.setLevel(logging.ERROR)", "logging.lastResort = None"]
        for number, ending in enumerate(endings):
            stderr = run_program(f"quiet-{number}", f"{ending}\ndel consumer").stderr
            self.assertIn(f"consumer 'quiet-{number}' has ended", stderr)

    def test_default_logging_gets_no_second_copy(self) -> None:
        stderr = run_program("default", "del consumer").stderr
        self.assertEqual(stderr.count("consumer 'default' has ended"), 1, stderr)

    def test_close_passes_on_an_exit(self) -> None:
        # The filter stands for a signal handler that runs while Python logs.
        ending = "logger.addFilter(lambda _: sys.exit(7))\nconsumer.close()"
        self.assertEqual(run_program("exits", ending).returncode, 7)


if __name__ == "__main__":
    logging.basicConfig()
    unittest.main()
