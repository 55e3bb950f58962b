// Uses `tercet kafka` through kafkajs: library.js SCENARIO GATEWAYS. It does what library.py does.

const assert = require('assert');
const { CompressionCodecs, CompressionTypes, Kafka, logLevel } = require('kafkajs');
const zstd = require('@bokuweb/zstd-wasm');

const [scenario, gateways] = process.argv.slice(2);
const kafka = new Kafka({ brokers: gateways.split(','), logLevel: logLevel.ERROR });
const codec = compress => () => ({ compress: async encoder => Buffer.from(compress(encoder.buffer)) });
CompressionCodecs[CompressionTypes.Snappy] = codec(require('snappyjs').compress);
CompressionCodecs[CompressionTypes.LZ4] = codec(require('lz4js').compress);
CompressionCodecs[CompressionTypes.ZSTD] = codec(zstd.compress);

const text = bytes => (Array.isArray(bytes) ? bytes.map(text) : bytes === null ? null : bytes.toString());

// kafkajs reads only in groups. `offset` replaces the committed one, and `more` publishes when it has joined.
async function expect(groupId, topic, expected, offset, more) {
  const [consumer, read] = [kafka.consumer({ groupId, maxWaitTimeInMs: 100 }), []];
  await consumer.subscribe({ topic, fromBeginning: true });
  const eachMessage = async ({ message: { offset, key, value, headers, timestamp } }) => {
    headers = Object.fromEntries(Object.entries(headers).map(([name, value]) => [name, text(value)]));
    read.push([Number(offset), { key: text(key), value: text(value), headers, timestamp }]);
  };
  consumer.on(consumer.events.GROUP_JOIN, () => offset && consumer.seek({ topic, partition: 0, offset: `${offset}` }));
  await consumer.run({ eachMessage });
  expected = more ? await more() : expected;
  for (let round = 0; round < 5000 && read.length < expected.length; round++) {
    await new Promise(done => setTimeout(done, 10));
  }
  await consumer.disconnect();
  assert.deepStrictEqual(read, expected);
  return expected;
}

async function records() {
  const [producer, admin, offsets] = [kafka.producer({ idempotent: true }), kafka.admin(), {}];
  await Promise.all([producer.connect(), admin.connect(), zstd.init()]);
  const headers = { a: ['1', '2'], b: '', key: 'k', 'tercet.id': '7' };
  const first = [
    { key: 'key', value: 'value '.repeat(500), headers, timestamp: '1700000000123' },
    { key: null, value: '', headers, timestamp: '1000' },
    { key: '', value: null, headers: {}, timestamp: '5' },
  ];
  const plain = [{ key: null, value: 'plain', headers: {}, timestamp: '2000' }];
  for (const [name, compression] of Object.entries(CompressionTypes)) {
    const publish = async (topic, messages) => {
      const [{ baseOffset }] = await producer.send({ topic, messages, compression });
      return messages.map((message, place) => [Number(baseOffset) + place, message]);
    };
    const topic = `kafkajs.${name.toLowerCase()}`;
    const before = await publish(topic, first);
    const [[gap]] = await publish('other', plain);
    const after = await publish(topic, first);
    await publish('other', plain);
    const [{ low, high }] = await admin.fetchTopicOffsets(topic);
    assert.deepStrictEqual([Number(low), Number(high)], [1, after[2][0] + 1]);
    await expect(topic, topic, [...before, ...after]);
    await expect(`${topic} gap`, topic, after, gap);
    const last = await expect(`${topic} end`, topic, [], high, () => publish(topic, plain));
    await expect(topic, topic, last);
    offsets[topic] = [...before, ...after, ...last].map(([offset]) => offset);
  }
  await Promise.all([producer.disconnect(), admin.disconnect()]);
  console.log(JSON.stringify(offsets));
}

async function transaction() {
  const [producer, started] = [kafka.producer({ transactionalId: 'a' }), Date.now()];
  await producer.connect().then(() => producer.transaction()).catch(error => {
    console.log(`${error.message} after ${Date.now() - started} ms`);
  });
  await producer.disconnect();
}

({ records, transaction })[scenario]();
