// A record that was opened, and sending it again.

import { h } from './dom.js'
import { day, exactClock, plural, size, spaced } from './format.js'
import { close, confirm, copyButton, facts, from, link, note, say, sheet, step } from './frame.js'
import { change, polled, url } from './sources.js'
import { HOMES } from './strips.js'
import { inFull, inLine, readable } from './value.js'

const isWhole = record => record.header_count === record.headers.length && [record.key, record.value, ...record.headers.flat()].every(shown => !shown?.is_cut)

const copyOf = shown => shown?.text != null && !shown.is_cut && copyButton('Copy', shown.text)

function sendAgain(topic, record) {
  const field = (name, label, rows) => {
    const shown = record[name]
    return h('label', label + (shown?.base64 == null ? '' : ', in base64'), h('textarea', { name, rows, spellcheck: 'false' }, shown?.text ?? shown?.base64 ?? ''))
  }
  // A field turns CR LF into LF, so bytes that nobody has changed are sent as they were.
  const edited = (shown, text) => text.replaceAll('\r\n', '\n') === (shown?.text ?? shown?.base64 ?? '').replace(/\r\n?/g, '\n') ? shown
    : shown?.base64 == null ? { text } : { base64: text.replace(/\s/g, '') }
  confirm(`Send a new record to ${topic}?`, 'Send', () => ({
    content: [field('key', 'Key', 1), field('value', 'Value', 10),
      h('label', `Partition (default: ${record.partition}, or that of the new key if you change the key)`, h('input', { name: 'partition', type: 'number', min: 0 })),
      note(`The record is appended with the same ${plural(record.headers.length, 'header')}. Every consumer of the topic will read it.`)],
  }), async ({ key, value, partition }) => {
    const newKey = edited(record.key, key), chosen = partition ? +partition : newKey === record.key ? record.partition : undefined
    const sent = await change('POST', url(['topics', topic, 'records']), { partition: chosen, headers: record.headers, key: newKey, value: edited(record.value, value) })
    say(`Sent: it is record ${sent.offset} of partition ${sent.partition}.`)
    step({ record: `${sent.partition}/${sent.offset}` })
  })
}

/** @param {string} place partition and offset, with a slash between them */
export function recordSheet(topic, place) {
  const [partition, offset] = place.split('/').map(Number), path = ['topics', topic, 'records', partition, offset]
  const shown = sheet(4, [`Record ${offset}`, `of partition ${partition}`], from(polled('record', url(path)), record => [
    facts([
      ['written', `${day(record.time_ms, 'numeric')}, ${exactClock(record.time_ms)}`],
      ['key', inLine(readable(record, 'key'))],
      ['size', size(record.value?.bytes ?? 0)],
      record.value_decoded && ['schema', record.value_decoded.error ?? h('a', { href: link(['schemas'], { id: record.value_decoded.schema_id }) }, `id ${record.value_decoded.schema_id}`)],
      record.home && ['lives in', h('span.key', { class: record.home }, record.home === 'writing' ? 'local disk, newest segment' : HOMES[record.home])],
      record.segment && ['segment', record.segment],
      record.header_count > 0 && ['headers', record.headers.map(([name, value]) => h('div', h('span.soft', inLine(name)), ' ', inLine(value))),
        record.header_count > record.headers.length && `and ${spaced(record.header_count - record.headers.length)} more`],
    ]),
    inFull(readable(record, 'value')),
    h('div.tools.pages',
      copyOf(readable(record, 'value')),
      record.value && h('a.button', { href: url([...path, 'value']), download: '' }, 'Save'),
      isWhole(record) && h('button', { onclick: () => sendAgain(topic, record) }, 'Send again…'),
      h('button.close', { onclick: () => close('record') }, 'Close')),
  ]))
  return Object.assign(shown, { key: 'record', className: 'opened' })
}
