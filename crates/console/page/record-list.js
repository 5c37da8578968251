// The table of records that the tail, time travel and search share.

import { h } from './dom.js'
import { day, exactClock, moment } from './format.js'
import { changed, pause, step } from './frame.js'
import { now } from './sources.js'
import { inLine, readable, wordsOf } from './value.js'

/** @type {(record: { partition: number, offset: number }) => string} */
const idOf = record => `${record.partition}/${record.offset}`

/**
 * @param {Array<Record<string, any>>} records
 * @param {Record<string, string>} query
 * @param {'live' | 'search' | 'replay'} mode
 */
export function recordList(records, query, mode) {
  const words = wordsOf(query.where)
  const open = (event, record) => {
    event.preventDefault()
    // The row would move away under the pointer.
    if (mode === 'live') pause(true)
    step({ record: idOf(record) })
  }
  // Matches may be months apart.
  const timeOf = ms => [mode === 'search' && day(ms, 'numeric') !== day(now(), 'numeric') && h('div', day(ms, 'numeric')), exactClock(ms)]
  return records.length > 0 && h('div.list', h('table.records',
    h('thead', h('tr', h('th.time', mode === 'replay' ? 'oldest first' : 'newest first'), h('th.place', 'partition / offset'), h('th.name', 'key'), h('th', 'value'))),
    h('tbody', records.map((record, at) => h('tr', { key: idOf(record), 'aria-current': idOf(record) === query.record && 'true', onclick: event => open(event, record) },
      h('td.soft', h('a', { href: changed({ record: idOf(record) }), title: moment(record.time_ms), tabindex: at === 0 || idOf(record) === query.record ? 0 : -1 }, timeOf(record.time_ms))),
      h('td.soft.place', `${record.partition} / ${record.offset}`),
      h('td.name', record.key && inLine(readable(record, 'key'), words)),
      h('td', inLine(readable(record, 'value'), words)))))))
}
