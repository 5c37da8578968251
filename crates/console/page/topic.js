// One topic: the records that arrive, or those of any moment.

import { lagTable } from './consumers.js'
import { h } from './dom.js'
import { count, day, exactClock, iso, local, moment, plural, size, spaced, span } from './format.js'
import { changed, command, facts, from, go, liveButton, motion, named, note, pages, pause, problem, select, sheet, step, table } from './frame.js'
import { life } from './plot.js'
import { recordSheet } from './record.js'
import { follow, get, now, polled, url, use } from './sources.js'
import { bytesOf } from './strips.js'
import { inLine, readable, wordsOf } from './value.js'

const ROWS = 100, PARTITION_ROWS = 16
/** What the server reads together. */
const PARTITIONS_MAX = 128

const placeOf = record => `${record.partition}/${record.offset}`

/** The moment that `40s` or `11:41` stands for, as on the command line. */
function timeOf(text) {
  const [, ago, unit] = text.match(/^(\d+) ?([smhd])( ago)?$/) ?? [], [, hours, minutes, seconds = 0] = text.match(/^(\d\d?):(\d\d)(?::(\d\d))?$/) ?? []
  if (ago) return Math.round(now() - ago * { s: 1e3, m: 6e4, h: 36e5, d: 864e5 }[unit])
  const today = hours && new Date(now()).setHours(hours, minutes, seconds, 0)
  return today > now() ? today - 864e5 : today
}

/** The newest records, the newest first. */
function tail(name, { where, partition }) {
  const address = url(['topics', name, 'tail'], { where, partition })
  // After a pause the stream begins again, and so brings the last of those that were not shown.
  return use('records', `${address.replace('?', ' ')}?${motion.resumes}`, async (source, publish) => {
    const written = []
    let isFirst = true
    await follow(address, source.signal, event => {
      const { records = [], passed = 0 } = source.data ?? {}, at = performance.now()
      written.push([at, event.written])
      while (at - written[0][0] > 4000) written.shift()
      const rate = Math.max(0, (event.written - written[0][1]) / (at - written[0][0] || 1) * 1000)
      const state = { rate, hint: event.hint, fault: event.fault }
      if (motion.isPaused && source.data) return publish({ ...state, records, passed: passed + event.passed + (isFirst ? 0 : event.records.length) })
      // Each stream begins with the last ones.
      publish({ ...state, records: [...event.records.reverse(), ...isFirst ? [] : records].slice(0, ROWS), passed: (isFirst ? 0 : passed) + event.passed })
      isFirst = false
    })
  })
}

/** The records from a moment on. The server answers in parts, and is asked until the list is full. */
function scan(name, { where, partition, at, offset, next }) {
  const address = (next, limit) => url(['topics', name, 'records'], { where, partition, limit, ...next ? { next } : { time: at, offset } })
  return use('records', address(next).replace('?', ' '), async (source, publish) => {
    let state = source.data ?? { records: [], scanned: 0, next }
    while (state.records.length < ROWS && !state.is_at_end) {
      const part = await get(address(state.next, ROWS - state.records.length), source.signal)
      const hint = state.scanned > 0 && !state.hint ? null : part.hint ?? (part.scanned ? null : state.hint)
      publish(state = { ...part, hint, records: [...state.records, ...part.records], scanned: state.scanned + part.scanned })
    }
  })
}

function list({ records }, query, isLive) {
  const words = wordsOf(query.where)
  const open = (event, record) => {
    event.preventDefault()
    // It would move away under the pointer.
    if (isLive) pause(true)
    step({ record: placeOf(record) })
  }
  return records.length > 0 && h('div.list', h('table.records',
    h('thead', h('tr', h('th.time', isLive ? 'newest first' : 'oldest first'), h('th.place', 'partition / offset'), h('th.name', 'key'), h('th', 'value'))),
    h('tbody', records.map((record, at) => h('tr', { key: placeOf(record), 'aria-current': placeOf(record) === query.record && 'true', onclick: event => open(event, record) },
      h('td.soft', h('a', { href: changed({ record: placeOf(record) }), title: moment(record.time_ms), tabindex: at === 0 || placeOf(record) === query.record ? 0 : -1 }, exactClock(record.time_ms))),
      h('td.soft.place', `${record.partition} / ${record.offset}`),
      h('td.name', record.key && inLine(readable(record, 'key'), words)),
      h('td', inLine(readable(record, 'value'), words)))))))
}

function progress({ records, passed, scanned, reached_ms: reached, is_at_end: isAtEnd, next }, query, isLive) {
  if (isLive) {
    const waiting = query.where ? `${records.length ? 'These are only' : 'Nothing matches among'} the newest records. ` : records.length ? '' : 'Waiting for records. '
    const skipped = passed ? `${plural(passed, 'record')} passed over${motion.isPaused ? '' : ': at most 100 a second are shown'}.` : ''
    return h('div.tools.pages', query.where && h('button', { onclick: () => go({ offset: 0, record: null }) }, 'Search all records'),
      h('span.soft', waiting, motion.isPaused && 'Paused; space goes on. ', skipped))
  }
  const looked = query.where ? `${records.length ? spaced(records.length) : 'None'} found; ${plural(scanned, 'record')} looked at` : plural(records.length, 'record')
  if (isAtEnd) return note(`${looked}, up to the newest.`)
  if (records.length < ROWS) return note(`Searching: ${looked}${reached == null ? '' : `, up to ${moment(reached)}`}…`)
  return h('div.tools.pages', h('button', { onclick: () => go({ next, record: null }) }, 'Later records'), h('span.soft', `${looked}.`))
}

function partitionChoice(partitions, chosen) {
  const range = first => [`${first}-${Math.min(partitions, first + PARTITIONS_MAX) - 1}`, `Partitions ${first} to ${Math.min(partitions, first + PARTITIONS_MAX) - 1}`]
  const all = partitions <= PARTITIONS_MAX ? [['', 'All partitions']] : Array.from({ length: Math.ceil(partitions / PARTITIONS_MAX) }, (_, at) => range(at * PARTITIONS_MAX))
  const first = Math.floor((parseInt(chosen) || 0) / PARTITIONS_MAX) * PARTITIONS_MAX
  const single = Array.from({ length: Math.max(0, Math.min(PARTITIONS_MAX, partitions - first)) }, (_, at) => [first + at, `Partition ${first + at}`])
  return partitions > 1 && select('Partitions', [...all, ...single], chosen ?? all[0][0], partition => go({ partition, next: null }))
}

function partitionTable({ partitions }, total) {
  const row = one => [one.partition, one.partition, one.start_offset, one.next_offset, size(one.stored_bytes),
    one.fault ? h('span.alarm', { title: one.fault }, one.fault) : one.nodes.join(', ')]
  return [table(['', ['first', 'n'], ['next', 'n'], ['on disk', 'n'], ['nodes', 'more']], partitions.map(row)), pages(total, PARTITION_ROWS)]
}

/** @param {import('./frame.js').View} view */
export function topic({ path: [, name], query, parts }) {
  const isLive = query.at == null && query.offset == null, atMs = query.at == null ? null : +query.at
  const info = polled('info', url(['topics', name], { skip: query.skip, limit: PARTITION_ROWS }), 5000)
  const whole = polled('whole', url(['storage'], { topic: name }), 2000).data?.rows[0]
  const timeline = polled('timeline', url(['topics', name, 'timeline'], { partition: query.partition }), 5000)
  const records = isLive ? tail(name, query) : scan(name, query)
  const travel = at => { pause(false); go({ at, offset: null, next: null, record: null }) }
  const find = text => {
    if (timeOf(text) != null) return travel(timeOf(text))
    const [, partition, offset] = text.replaceAll(/\s/g, '').match(/^(?:(\d+)\/)?(\d+)$/) ?? []
    if (offset == null) return go({ where: text && `key == ${JSON.stringify(text)}`, at: null, offset: text ? 0 : null, next: null, record: null })
    const only = partition ?? (whole?.partitions === 1 ? 0 : /^\d+$/.test(query.partition) ? query.partition : null)
    go({ offset, partition: partition ?? query.partition, at: null, next: null, where: null, record: only == null ? null : `${only}/${offset}` })
  }
  const onsubmit = event => { event.preventDefault(); pause(false); go({ where: event.target.where.value.trim(), next: null, record: null }) }
  const firstMs = timeline.data?.first_ms, bar = timeline.data && (timeline.data.to_ms - timeline.data.from_ms) / timeline.data.bars.length
  const settings = Object.entries(info.data?.settings ?? {})
  const start = isLive ? ['--from', query.where ? '-10000' : '-100', '--follow'] : ['--from', query.offset ?? iso(atMs)]
  if (info.error && !info.data) return { title: name, sheets: [sheet(12, 'Topic', problem(info.error))] }
  return {
    title: name,
    detail: whole && [
      `${plural(whole.partitions, 'partition')}, ${plural(whole.copies, 'copy', 'copies')}, ${size(bytesOf(whole.blocks))}, ${plural(whole.records, 'record')}`,
      firstMs != null && ` since ${day(firstMs)}`, '. ', records.data?.rate != null && `${count(records.data.rate)} records/s`,
    ],
    find: { label: 'Key, offset, 11:41 or 40s', onenter: find },
    tools: liveButton(isLive && !motion.isPaused, !isLive ? 'Back to live' : motion.isPaused ? 'Paused' : 'Live', () => isLive ? pause() : travel(null)),
    sheets: [
      sheet(12, ['Time travel', `records${bar ? ` per ${span(bar)}` : ''}; drag to any moment since the topic began`, atMs == null ? '' : moment(atMs)],
        from(timeline, data => life(data, atMs, travel))),
      h('section', { style: { '--w': query.record ? 8 : 12 }, key: 'records', 'aria-label': 'Records' },
        h('form.tools', { onsubmit },
          h('input.grow', { name: 'where', value: query.where ?? '', 'aria-label': 'Filter', autocomplete: 'off', spellcheck: 'false', placeholder: 'Words, or status == "failed" && amount > 100' }),
          h('button', 'Filter'), whole && partitionChoice(whole.partitions, query.partition),
          h('input', { type: 'datetime-local', step: 1, 'aria-label': 'Go to a time', value: atMs == null ? '' : local(atMs), form: 'none', onchange: ({ target }) => { if (target.value) travel(+new Date(target.value)) } })),
        from(records, data => [problem(data.fault), problem(data.hint && `the filter fits no record so far: ${data.hint}`), list(data, query, isLive), progress(data, query, isLive)])),
      query.record && recordSheet(name, query.record),
      sheet(7, 'Partitions', from(info, data => partitionTable(data, whole?.partitions ?? 0))),
      sheet(5, ['Configuration', 'what differs from the defaults'], from(info, () => settings.length ? facts(settings) : note('All settings are at their defaults.'))),
      sheet(12, 'Consumers', from(polled('lags', url(['lags'], { topic: name }), 2000), ({ lags }) => lagTable(lags))),
    ],
    command: command(parts.program, 'consume', named(name, start, query.where && ['--where', query.where], /^\d+$/.test(query.partition) && ['--partition', query.partition])),
  }
}
