// The dialog that produces a record. The server encodes it by a schema and chooses its partition.

import { consequences, dropdown, field, fieldRow, isSettled, openForm, textArea } from './form.js'
import { visible } from './format.js'
import { link, say } from './frame.js'
import { change, get, url } from './sources.js'

const ENCODINGS = [['text', 'Text'], ['json', 'JSON'], ['base64', 'Bytes in base64']]
const LABELS = { key: 'Key', value: 'Value' }

/**
 * @typedef {import('./form.js').Values} Values
 * @typedef {'key' | 'value'} Part
 */

/** @type {(values: Values, part: Part, subjects: string[]) => any[]} */
function partFields(values, part, subjects) {
  const label = LABELS[part], encoding = values[`${part}_encoding`]
  const encodings = [...ENCODINGS, ...subjects.length ? [['schema', 'JSON, encoded by a schema']] : [], ...part === 'value' ? [['null', 'Null (tombstone)']] : []]
  const choice = dropdown(values, `${part}_encoding`, `${label} format`, encodings)
  const schema = encoding === 'schema' && [
    dropdown(values, `${part}_subject`, `${label} subject`, subjects.map(subject => [subject, visible(subject)])),
    field(values, `${part}_version`, `${label} schema version`, { type: 'number', min: 1, placeholder: 'latest' }),
    field(values, `${part}_message`, 'Protobuf message', { placeholder: 'the first' }),
  ]
  return part === 'key'
    ? [fieldRow(part, field(values, part, label, { placeholder: 'no key' }), choice, schema)]
    : [encoding !== 'null' && textArea(values, part, label, { rows: 7, autofocus: true }), fieldRow(part, choice, schema)]
}

/** @type {(values: Values, part: Part) => Record<string, unknown>} JSON is sent as it was typed, so that large numbers stay exact. */
function partOf(values, part) {
  const text = values[part], encoding = values[`${part}_encoding`]
  if (encoding === 'null' || part === 'key' && !text) return {}
  if (encoding === 'base64') return { [part]: { base64: text.replace(/\s/g, '') } }
  if (encoding === 'json') {
    try {
      JSON.parse(text)
    } catch (cause) {
      throw new RangeError(`the ${part} is not valid JSON: ${cause.message}`, { cause })
    }
  }
  const [subject, version, message] = ['subject', 'version', 'message'].map(name => values[`${part}_${name}`] || undefined)
  return { [part]: { text }, [`${part}_schema`]: encoding === 'schema' ? { subject, version: version && +version, message } : undefined }
}

/** @type {(text: string) => Array<Array<{ text: string }>>} */
const parseHeaders = text => text.split('\n').filter(line => line.trim()).map(line => {
  const at = line.indexOf('=')
  if (at < 1) throw new RangeError(`invalid header "${line}": expected NAME=VALUE`)
  return [{ text: line.slice(0, at) }, { text: line.slice(at + 1) }]
})

/** @type {(topic: string) => void} */
export function produce(topic) {
  const values = { key: '', value: '', headers: '', partition: '' }
  // As serializers do, it uses the subjects TOPIC-key and TOPIC-value if they exist.
  const loadSubjects = async signal => {
    const subjects = await get(url(['registry', 'subjects']), signal)
    for (const part of Object.keys(LABELS)) {
      const own = subjects.find(subject => subject === `${topic}-${part}`)
      values[`${part}_subject`] = own ?? subjects[0]
      if (own) values[`${part}_encoding`] ??= 'schema'
    }
    return subjects
  }
  openForm({
    title: `Produce to ${topic}`, label: 'Produce', values,
    draw(load) {
      const subjects = load('subjects', '', loadSubjects)
      return {
        content: [
          partFields(values, 'key', subjects.data ?? []), partFields(values, 'value', subjects.data ?? []),
          fieldRow('rest',
            textArea(values, 'headers', 'Headers', { rows: 2, placeholder: 'NAME=VALUE, one per line' }),
            field(values, 'partition', 'Partition', { type: 'number', min: 0, placeholder: 'chosen by the key' })),
        ],
        summary: values.value_encoding === 'null' && consequences('This is a tombstone:', ['In a compacted topic, it deletes all earlier records with this key.']),
        isReady: isSettled(subjects),
      }
    },
    async submit() {
      const record = { ...partOf(values, 'key'), ...partOf(values, 'value'), headers: parseHeaders(values.headers), partition: values.partition ? +values.partition : null }
      const { partition, offset } = await change('POST', url(['topics', topic, 'records']), record)
      say(`Produced offset ${offset} of partition ${partition}.`)
      location.hash = link(['topics', topic], { record: `${partition}/${offset}` })
    },
  })
}
