// Usage: node schemas.js REGISTRY RECORDS. Decodes the records, which are in hex, and writes one of its own in each format.

const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')

const SCHEMAS = {
  AVRO: JSON.stringify({ type: 'record', name: 'Visit', namespace: 'web', fields: [{ name: 'page', type: 'string' }] }),
  PROTOBUF: 'syntax = "proto3"; package web; message Visit { string page = 1; }',
  JSON: JSON.stringify({ type: 'object', properties: { page: { type: 'string' } } }),
}

async function main(host, records) {
  const registry = new SchemaRegistry({ host }), read = [], written = []
  for (const hex of JSON.parse(records)) read.push(await registry.decode(Buffer.from(hex, 'hex')))
  for (const [type, schema] of Object.entries(SCHEMAS)) {
    const { id } = await registry.register({ type, schema }, { subject: `visits-${type}` })
    written.push((await registry.encode(id, { page: type })).toString('hex'))
  }
  console.log(JSON.stringify({ read, written }))
}

main(...process.argv.slice(2))
