// One topic: the records that arrive, those from any moment on, or those that a search finds.

import { lagTable } from './consumers.js'
import { h } from './dom.js'
import { count, day, iso, local, moment, plural, size, spaced, span, visible } from './format.js'
import { command, facts, from, go, liveButton, motion, named, note, pages, pause, problem, select, sheet, table } from './frame.js'
import { topicActions } from './manage-topic.js'
import { life } from './plot.js'
import { recordList } from './record-list.js'
import { recordSheet } from './record.js'
import { keyFilter, search, searchResults, startSearch } from './search.js'
import { follow, get, now, polled, url, use } from './sources.js'
import { bytesOf } from './strips.js'

const ROWS = 100, PARTITION_ROWS = 16
/** The most partitions that time travel merges. */
const PARTITIONS_MAX = 128

/** The moment that `40s` or `11:41` stands for, as on the command line. */
function timeOf(text) {
  const [, ago, unit] = text.match(/^(\d+) ?([smhd])( ago)?$/) ?? [], [, hours, minutes, seconds = 0] = text.match(/^(\d\d?):(\d\d)(?::(\d\d))?$/) ?? []
  if (ago) return Math.round(now() - ago * { s: 1e3, m: 6e4, h: 36e5, d: 864e5 }[unit])
  const today = hours && new Date(now()).setHours(hours, minutes, seconds, 0)
  return today > now() ? today - 864e5 : today
}

/** The newest records, the newest first. */
function tail(name, { where, partition }) {
  const address = url(['topics', name, 'tail'], { where, partition: partition ?? 'all' })
  // After a pause the stream begins again, and so brings the last of those that were not shown.
  return use('records', `${address.replace('?', ' ')}?${motion.resumes}`, async (source, publish) => {
    const written = []
    let isFirst = true
    await follow(address, source.signal, event => {
      const { records = [], passed = 0 } = source.data ?? {}, at = performance.now()
      written.push([at, event.written])
      while (at - written[0][0] > 4000) written.shift()
      const rate = Math.max(0, (event.written - written[0][1]) / (at - written[0][0] || 1) * 1000)
      const state = { rate, hint: event.hint, fault: event.fault, unread: isFirst ? event.skipped_partitions : source.data?.unread }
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

/** @type {(data: Record<string, any>, query: Record<string, string>) => any[]} */
function liveRecords({ records, passed, unread, fault, hint }, query) {
  const waiting = query.where ? `${records.length ? 'These are only' : 'Nothing matches among'} the newest records. ` : records.length ? '' : 'Waiting for records. '
  const skipped = passed ? `${plural(passed, 'record')} skipped${motion.isPaused ? '' : ': at most 100 a second are shown'}. ` : ''
  return [
    problem(fault), problem(hint && `the filter applies to no record so far: ${hint}`), recordList(records, query, 'live'),
    h('div.tools.pages', (query.where || unread > 0) && h('button', { onclick: () => startSearch() }, query.where ? 'Search all records' : 'Show the newest of all partitions'),
      h('span.soft', waiting, motion.isPaused && 'Paused; press space to resume. ', skipped, unread > 0 && `Of ${plural(unread, 'partition')}, only new records are shown.`)),
  ]
}

/** @type {(data: Record<string, any>, query: Record<string, string>, partitions: number) => any[]} */
function replayedRecords({ records, scanned, reached_ms: reached, is_at_end: isAtEnd, next, fault, hint, omitted_partitions: omitted }, query, partitions) {
  const looked = query.where ? `${records.length ? spaced(records.length) : 'None'} found; ${plural(scanned, 'record')} looked at` : plural(records.length, 'record')
  const progress = isAtEnd ? note(`${looked}, up to the newest.`)
    : records.length < ROWS ? note(`Searching: ${looked}${reached == null ? '' : `, up to ${moment(reached)}`}…`)
    : h('div.tools.pages', h('button', { onclick: () => go({ next, record: null }) }, 'Later records'), h('span.soft', `${looked}.`))
  return [
    problem(fault), problem(hint && !omitted && `the filter applies to no record so far: ${hint}`),
    omitted > 0 && note(`These are from partitions 0 to ${PARTITIONS_MAX - 1} of ${spaced(partitions)}. Choose other partitions above, or search all of them.`),
    recordList(records, query, 'replay'), progress,
    (query.where || omitted > 0) && h('div.tools.pages', h('button', { onclick: () => startSearch() }, `Search all records${query.at == null ? '' : ' since then'}`)),
  ]
}

/** @type {(partitions: number, chosen: string | undefined, offersAll: boolean) => any} */
function partitionChoice(partitions, chosen, offersAll) {
  const range = first => [`${first}-${Math.min(partitions, first + PARTITIONS_MAX) - 1}`, `Partitions ${first} to ${Math.min(partitions, first + PARTITIONS_MAX) - 1}`]
  const ranges = partitions <= PARTITIONS_MAX ? [] : Array.from({ length: Math.ceil(partitions / PARTITIONS_MAX) }, (_, at) => range(at * PARTITIONS_MAX))
  const groups = offersAll || !ranges.length ? [['', 'All partitions'], ...ranges] : ranges
  const first = Math.floor((parseInt(chosen) || 0) / PARTITIONS_MAX) * PARTITIONS_MAX
  const single = Array.from({ length: Math.max(0, Math.min(PARTITIONS_MAX, partitions - first)) }, (_, at) => [first + at, `Partition ${first + at}`])
  return partitions > 1 && select('Partitions', [...groups, ...single], chosen ?? groups[0][0], partition => go({ partition, next: null }))
}

/** @type {(partition: ?string, offset: string, query: Record<string, string>, partitions: number) => Record<string, any>} The address of an offset. */
function atOffset(partition, offset, query, partitions) {
  const only = partition ?? (partitions === 1 ? 0 : /^\d+$/.test(query.partition) ? query.partition : null)
  return { offset, partition: partition ?? query.partition, at: null, next: null, where: null, search: null, record: only == null ? null : `${only}/${offset}` }
}

/** @type {(text: string, changes?: Record<string, any>) => void} */
const searchKey = (text, changes) => startSearch({ where: keyFilter(text), at: null, typed: text, ...changes })

/** @type {(query: Record<string, string>, partitions: number) => any} A key can look like an offset or a time, so the other readings are offered. */
function otherReadings(query, partitions) {
  const { typed } = query
  if (!typed) return null
  const button = (label, onclick) => h('button', { onclick }, label), shown = visible(typed.slice(0, 40)), digits = typed.replaceAll(/\s/g, '')
  const isKey = query.where === keyFilter(typed)
  return h('div.tools', { key: 'readings' }, h('span.soft', 'Or:'),
    !isKey && button(`Search for the key ${shown}`, () => searchKey(typed, { partition: null })),
    isKey && /^\d+$/.test(digits) && button(`Go to offset ${digits}`, () => go(atOffset(null, digits, query, partitions))),
    isKey && !typed.includes('"') && button(`Search keys, values and headers for ${shown}`, () => startSearch({ where: `"${typed}"` })))
}

function partitionTable({ partitions }, total) {
  const row = one => [one.partition, one.partition, one.start_offset, one.next_offset, size(one.stored_bytes),
    one.fault ? h('span.alarm', { title: one.fault }, one.fault) : one.nodes.join(', ')]
  return [table(['', ['first', 'n'], ['next', 'n'], ['on disk', 'n'], ['nodes', 'more']], partitions.map(row)), pages(total, PARTITION_ROWS)]
}

/** @param {import('./frame.js').View} view */
export function topic({ path: [, name], query, parts }) {
  const info = polled('info', url(['topics', name], { skip: query.skip, limit: PARTITION_ROWS }), 5000)
  const whole = polled('whole', url(['storage'], { topic: name }), 2000).data?.rows[0], partitions = whole?.partitions ?? 0
  const timeline = polled('timeline', url(['topics', name, 'timeline'], { partition: query.partition ?? 'all' }), 5000)
  const hasStart = query.at != null || query.offset != null, atMs = query.at == null ? null : +query.at
  // A filter covers all partitions unless some were chosen, which time travel cannot do in a wide topic.
  const isSearch = query.search != null || !!query.where && hasStart && !+query.offset && query.partition == null && partitions > PARTITIONS_MAX
  const isLive = !isSearch && !hasStart
  const records = isSearch ? search(name, query) : isLive ? tail(name, query) : scan(name, query)
  const travel = (at, typed) => { pause(false); go({ at, typed, offset: null, next: null, record: null, search: null }) }
  const find = text => {
    if (!text) return go({ where: null, at: null, offset: null, next: null, record: null, search: null, typed: null })
    if (timeOf(text) != null) return travel(timeOf(text), text)
    const [, partition, offset] = text.replaceAll(/\s/g, '').match(/^(\d+)\/(\d+)$/) ?? []
    if (offset != null && +partition < (partitions || Infinity)) return go({ ...atOffset(partition, offset, query, partitions), typed: text })
    // Where a number is also an offset of the only partition in view, that record opens beside the matches.
    const only = info.data?.partitions.find(one => partitions === 1 || String(one.partition) === query.partition)
    const isOffset = /^\d+$/.test(text) && only && only.start_offset <= +text && +text < only.next_offset
    searchKey(text, { record: isOffset ? `${only.partition}/${+text}` : null })
  }
  const onsubmit = event => {
    event.preventDefault()
    const changes = { where: event.target.where.value.trim(), next: null, record: null, typed: null }
    if (isSearch || event.submitter?.name === 'search') return startSearch(changes)
    pause(false)
    go(changes)
  }
  const firstMs = timeline.data?.first_ms, bar = timeline.data && (timeline.data.to_ms - timeline.data.from_ms) / timeline.data.bars.length
  const settings = Object.entries(info.data?.settings ?? {})
  const start = isLive ? ['--from', query.where ? '-10000' : '-100', '--follow'] : ['--from', atMs == null ? query.offset ?? 'beginning' : iso(atMs)]
  if (info.error && !info.data) return { title: name, sheets: [sheet(12, 'Topic', problem(info.error))] }
  return {
    title: name,
    detail: whole && [
      `${plural(whole.partitions, 'partition')}, ${plural(whole.copies, 'replica')}, ${size(bytesOf(whole.blocks))}, ${plural(whole.records, 'record')}`,
      firstMs != null && ` since ${day(firstMs)}`, '. ', records.data?.rate != null && `${count(records.data.rate)} records/s`,
    ],
    find: { label: 'Key, offset, 11:41 or 40s', onenter: find },
    tools: [
      liveButton(isLive && !motion.isPaused, !isLive ? 'Back to live' : motion.isPaused ? 'Paused' : 'Live', () => isLive ? pause() : travel(null)),
      topicActions(name),
    ],
    sheets: [
      sheet(12, ['Time travel', `records${bar ? ` per ${span(bar)}` : ''}; drag to any moment since the topic began`, atMs == null ? '' : moment(atMs)],
        from(timeline, data => life(data, atMs, at => travel(at)))),
      h('section', { style: { '--w': query.record ? 8 : 12 }, key: 'records', 'aria-label': 'Records' },
        h('form.tools', { onsubmit },
          h('input.grow', { name: 'where', value: query.where ?? '', 'aria-label': 'Filter', autocomplete: 'off', spellcheck: 'false', placeholder: 'Words, or status == "failed" && amount > 100' }),
          !isSearch && h('button', 'Filter'), h('button', { key: 'search', name: 'search', title: 'Search the whole topic, newest first' }, 'Search'),
          partitionChoice(partitions, query.partition, isLive || isSearch),
          h('input', { type: 'datetime-local', step: 1, 'aria-label': 'Go to a time', value: atMs == null ? '' : local(atMs), form: 'none', onchange: ({ target }) => { if (target.value) travel(+new Date(target.value)) } })),
        otherReadings(query, partitions),
        isSearch ? searchResults(name, records, query) : from(records, data => isLive ? liveRecords(data, query) : replayedRecords(data, query, partitions))),
      query.record && recordSheet(name, query.record),
      sheet(7, 'Partitions', from(info, data => partitionTable(data, partitions))),
      sheet(5, ['Configuration', 'what differs from the defaults'], from(info, () => settings.length ? facts(settings) : note('All settings are at their defaults.'))),
      sheet(12, 'Consumers', from(polled('lags', url(['lags'], { topic: name }), 2000), ({ lags }) => lagTable(lags))),
    ],
    command: command(parts.program, 'consume', named(name, start, query.where && ['--where', query.where], /^\d+$/.test(query.partition) && ['--partition', query.partition])),
  }
}
