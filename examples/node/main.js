// Appends a record to the topic "orders", and reads it as a member of the consumer group "billing".
import { readFileSync } from 'node:fs'
import kafkajs from 'kafkajs'

const greeting = 'hello from Node.js'

const kafka = new kafkajs.Kafka({
  brokers: process.env.KAFKA_SERVERS.split(','),
  ssl: { ca: readFileSync(process.env.KAFKA_CA_FILE) },
  sasl: { mechanism: 'scram-sha-512', username: process.env.KAFKA_USER, password: process.env.KAFKA_PASSWORD },
  logLevel: kafkajs.logLevel.WARN,
})

const producer = kafka.producer({ createPartitioner: kafkajs.Partitioners.DefaultPartitioner })
await producer.connect()
await producer.send({ topic: 'orders', messages: [{ value: greeting }] })
await producer.disconnect()

const consumer = kafka.consumer({ groupId: 'billing', maxWaitTimeInMs: 500 })
await consumer.connect()
await consumer.subscribe({ topics: ['orders'], fromBeginning: true })
await new Promise((resolve, reject) => {
  consumer.on(consumer.events.CRASH, ({ payload }) => reject(payload.error))
  const eachMessage = async ({ message }) => {
    console.log(`received: ${message.value}`)
    if (String(message.value) === greeting) resolve()
  }
  consumer.run({ eachMessage }).catch(reject)
})
await consumer.disconnect()
