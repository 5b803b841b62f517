// Checks with kafkajs: `node checks.js CHECK`.
import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import zstd from '@bokuweb/zstd-wasm'
import kafkajs from 'kafkajs'
import snappy from 'kafkajs-snappy'
import lz4 from 'lz4-napi'

const { Kafka, CompressionCodecs, CompressionTypes, ConfigResourceTypes, logLevel } = kafkajs

await zstd.init()
const codec = (compress, decompress) => () => ({
  compress: async (encoder) => Buffer.from(await compress(encoder.buffer)),
  decompress: async (buffer) => Buffer.from(await decompress(buffer)),
})
CompressionCodecs[CompressionTypes.Snappy] = snappy
CompressionCodecs[CompressionTypes.LZ4] = codec(lz4.compressFrame, lz4.decompressFrame)
CompressionCodecs[CompressionTypes.ZSTD] = codec(zstd.compress, zstd.decompress)

const tlsFile = (name) => readFileSync(`${process.env.KAFKA_TLS_DIR}/${name}`)
const kafka = new Kafka({
  brokers: [process.env.KAFKA_BOOTSTRAP],
  logLevel: logLevel.ERROR,
  ssl: process.env.KAFKA_TLS_DIR && { ca: tlsFile('ca.pem'), cert: tlsFile('client.pem'), key: tlsFile('client-key.pem') },
})
const admin = kafka.admin()
await admin.connect()

const fresh = (prefix) => `${prefix}-${randomUUID().slice(0, 13)}`
const numbers = (first, last) => Array.from({ length: last - first + 1 }, (_, index) => String(first + index))
const values = (messages) => messages.map((message) => message.value.toString())
const inOrder = (messages) => values(messages).sort((a, b) => a - b)

async function newTopic(numPartitions = 1) {
  const topic = fresh('kafkajs')
  assert(await admin.createTopics({ topics: [{ topic, numPartitions }] }))
  return topic
}

async function produce(topic, messages, options = {}, producerOptions = {}) {
  const producer = kafka.producer(producerOptions)
  await producer.connect()
  const sent = await producer.send({
    topic,
    messages: messages.map((message) => (typeof message === 'string' ? { value: message, partition: 0 } : message)),
    ...options,
  })
  await producer.disconnect()
  return sent
}

async function eventually(what, condition, seconds = 40) {
  const deadline = Date.now() + seconds * 1000
  while (!(await condition())) {
    assert(Date.now() < deadline, `not reached after ${seconds} s: ${what}`)
    await sleep(50)
  }
}

// A running member of a group. It collects its records in `messages` and knows its partitions.
async function member(topic, groupId, options = {}) {
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 500, ...options })
  const self = { consumer, messages: [], partitions: [], stop: () => consumer.disconnect() }
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => (self.partitions = payload.memberAssignment[topic] ?? []))
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => void self.messages.push(message) })
  self.read = async (count) => {
    await eventually(`${count} records`, () => self.messages.length >= count)
    return self.messages.splice(0)
  }
  return self
}

async function readAll(topic, count) {
  const reader = await member(topic, fresh('kafkajs-group'))
  const messages = await reader.read(count)
  await reader.stop()
  return messages
}

const checks = {
  async check_produce_with_each_compression() {
    const records = numbers(1, 500).map((number) => `${number} some text that can be compressed`)
    for (const idempotent of [false, true]) {
      for (const [name, compression] of Object.entries(CompressionTypes)) {
        const topic = await newTopic()
        await produce(topic, records, { compression }, { idempotent, maxInFlightRequests: 1 })
        assert.deepEqual(values(await readAll(topic, records.length)), records, name)
      }
    }
  },

  async check_keys_headers_and_timestamps() {
    const topic = await newTopic()
    const headers = { colour: 'blue', size: ['1', '2'] }
    await produce(topic, [{ key: 'key', value: 'value', headers, timestamp: '1600000000123' }, { key: 'key', value: null }])
    const [first, second] = await readAll(topic, 2)
    assert.deepEqual([first.key.toString(), first.value.toString(), first.timestamp], ['key', 'value', '1600000000123'])
    assert.deepEqual([first.headers.colour.toString(), first.headers.size.map(String)], ['blue', ['1', '2']])
    assert.equal(second.value, null)
  },

  // Some records have a time and some have none: kafkajs then sends a batch whose greatest time is wrong.
  async check_records_partly_with_timestamps() {
    const topic = await newTopic()
    const timestamp = String(Date.now() + 60_000)
    await produce(topic, [{ value: '1', timestamp }, { value: '2' }, { value: '3', timestamp }])
    assert.deepEqual(values(await readAll(topic, 3)), ['1', '2', '3'])
  },

  async check_read_by_offset_and_time() {
    const topic = await newTopic()
    await produce(topic, numbers(0, 9).map((value) => ({ value, timestamp: String(1_700_000_000_000 + value * 1000) })))
    assert.deepEqual(await admin.fetchTopicOffsetsByTimestamp(topic, 1_700_000_003_500), [{ partition: 0, offset: '4' }])
    const [{ low, high }] = await admin.fetchTopicOffsets(topic)
    assert.deepEqual([low, high], ['0', '10'])
    const reader = await member(topic, fresh('kafkajs-group'))
    await reader.read(10)
    reader.consumer.seek({ topic, partition: 0, offset: '7' })
    assert.deepEqual(values(await reader.read(3)), ['7', '8', '9'])
    await reader.stop()
  },

  async check_group_hands_over() {
    const [topic, group] = [await newTopic(4), fresh('kafkajs-group')]
    const [first, second] = await Promise.all([member(topic, group), member(topic, group)])
    await eventually('two partitions each', () => first.partitions.length === 2 && second.partitions.length === 2)
    await produce(topic, numbers(0, 39).map((value) => ({ value, partition: value % 4 })))
    assert.deepEqual(inOrder([...(await first.read(20)), ...(await second.read(20))]), numbers(0, 39))
    await first.stop()
    await produce(topic, numbers(40, 43).map((value) => ({ value, partition: value % 4 })))
    assert.deepEqual(inOrder(await second.read(4)), numbers(40, 43))
    await second.stop()
  },

  async check_group_resumes_at_its_offsets() {
    const [topic, group] = [await newTopic(), fresh('kafkajs-group')]
    for (const wanted of [numbers(1, 5), numbers(6, 9)]) {
      await produce(topic, wanted)
      const reader = await member(topic, group)
      assert.deepEqual(values(await reader.read(wanted.length)), wanted)
      await reader.stop()
    }
  },

  // kafkajs then commits -2 instead of an offset, and continues at the start.
  async check_group_continues_after_its_offset_was_deleted() {
    const [topic, group] = [await newTopic(), fresh('kafkajs-group')]
    await produce(topic, numbers(0, 1))
    const first = await member(topic, group)
    assert.deepEqual(values(await first.read(2)), ['0', '1'])
    await first.stop()
    await produce(topic, numbers(2, 5))
    // Loads the metadata that the deletion needs.
    assert.equal((await admin.fetchTopicOffsets(topic))[0].high, '6')
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '4' }] })
    const second = await member(topic, group)
    assert.deepEqual(values(await second.read(2)), ['4', '5'])
    await second.stop()
  },

  async check_administration() {
    const [topic, group] = [await newTopic(), fresh('kafkajs-group')]
    assert.equal(await admin.createTopics({ topics: [{ topic }] }), false)
    await admin.createPartitions({ topicPartitions: [{ topic, count: 3 }] })
    await eventually('three partitions', async () => {
      const { topics } = await admin.fetchTopicMetadata({ topics: [topic] })
      return topics[0].partitions.length === 3
    })
    const resource = { type: ConfigResourceTypes.TOPIC, name: topic }
    await admin.alterConfigs({ resources: [{ ...resource, configEntries: [{ name: 'retention.ms', value: '60000' }] }] })
    await eventually('retention.ms', async () => {
      const { resources } = await admin.describeConfigs({ resources: [resource] })
      return resources[0].configEntries.some((entry) => entry.configName === 'retention.ms' && entry.configValue === '60000')
    })
    assert((await admin.describeCluster()).brokers.length > 0)

    await produce(topic, numbers(0, 4))
    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '2' }] })
    const reader = await member(topic, group)
    assert.deepEqual(values(await reader.read(3)), ['2', '3', '4'])
    assert.equal((await admin.describeGroups([group])).groups[0].state, 'Stable')
    await reader.stop()
    assert((await admin.listGroups()).groups.some(({ groupId }) => groupId === group))
    await admin.setOffsets({ groupId: group, topic, partitions: [{ partition: 0, offset: '3' }] })
    const [{ partitions }] = await admin.fetchOffsets({ groupId: group, topics: [topic] })
    assert.equal(partitions.find(({ partition }) => partition === 0).offset, '3')
    await admin.deleteGroups([group])
    await admin.deleteTopics({ topics: [topic] })
    await eventually('deletion', async () => !(await admin.listTopics()).includes(topic))
  },

  async check_transaction_aborts_and_commits() {
    const topic = await newTopic()
    const producer = kafka.producer({ transactionalId: fresh('kafkajs'), idempotent: true, maxInFlightRequests: 1 })
    await producer.connect()
    for (const value of ['aborted', 'committed']) {
      const transaction = await producer.transaction()
      await transaction.send({ topic, messages: [{ value }] })
      await (value === 'aborted' ? transaction.abort() : transaction.commit())
    }
    assert.deepEqual(values(await readAll(topic, 1)), ['committed'])
  },
}

await checks[`check_${process.argv[2]}`]()
process.exit(0)
