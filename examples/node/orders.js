// An example application with KafkaJS. docs/applications.md explains it.

const { readFileSync } = require('node:fs')
const { Agent } = require('node:https')
const { SchemaRegistry, SchemaType } = require('@kafkajs/confluent-schema-registry')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const { BROKERS = '127.0.0.1:8400', CA_FILE, SASL_USER: username, SASL_PASSWORD: password } = process.env
const PAYMENT = '{"title": "Payment", "type": "object", "properties": {"cents": {"type": "integer"}}}'

const brokers = BROKERS.split(',')
const ca = CA_FILE && readFileSync(CA_FILE)
const security = ca ? { ssl: { ca }, sasl: { mechanism: 'scram-sha-256', username, password } } : {}
const kafka = new Kafka({ brokers, retry: { retries: 10 }, logLevel: logLevel.ERROR, ...security })
const producerSettings = { idempotent: true, maxInFlightRequests: 1, createPartitioner: Partitioners.DefaultPartitioner }

async function produce() {
  const producer = kafka.producer(producerSettings)
  await producer.connect()
  await producer.send({ topic: 'orders', messages: [{ key: 'ada', value: '2 books' }] })
  await producer.disconnect()
}

// KafkaJS commits the offsets of the records for which eachMessage has returned.
async function consume() {
  const consumer = kafka.consumer({ groupId: 'billing' })
  await consumer.connect()
  await consumer.subscribe({ topics: ['orders'], fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => console.log(`${message.value}`) })
  process.once('SIGINT', () => consumer.disconnect())
}

async function transact() {
  const producer = kafka.producer({ ...producerSettings, transactionalId: 'checkout-1' })
  await producer.connect()
  const transaction = await producer.transaction()
  try {
    await transaction.send({ topic: 'orders', messages: [{ key: 'grace', value: '1 lamp' }] })
    await transaction.send({ topic: 'invoices', messages: [{ key: 'grace', value: '40 EUR' }] })
  } catch (error) {
    await transaction.abort()
    throw error
  }
  await transaction.commit()
  await producer.disconnect()
}

async function schema() {
  const login = ca ? { agent: new Agent({ ca }), auth: { username, password } } : {}
  const registry = new SchemaRegistry({ host: `${ca ? 'https' : 'http'}://${brokers[0]}/v1/registry`, ...login })
  const { id } = await registry.register({ type: SchemaType.JSON, schema: PAYMENT }, { subject: 'payments-value' })
  const producer = kafka.producer(producerSettings)
  await producer.connect()
  await producer.send({ topic: 'payments', messages: [{ value: await registry.encode(id, { cents: 4000 }) }] })
  await producer.disconnect()
}

const command = [produce, consume, transact, schema].find(({ name }) => name === process.argv[2])
if (!command) {
  console.error('usage: orders.js produce|consume|transact|schema')
  process.exit(1)
}
command()
