// Searches all partitions of a topic, newest first, with progress, cancel and export.

import { h } from './dom.js'
import { moment, plural, spaced } from './format.js'
import { go, note, pause, problem } from './frame.js'
import { recordList } from './record-list.js'
import { follow, server, url, use } from './sources.js'

/**
 * An event of the server, with the latest records.
 * @typedef {{ records: object[], partitions: number, total: number, covered: number, scanned: number, untested: number, hint: ?string,
 *   undecided: number, deleted: number, faults: string[], fault_count: number, is_done: boolean, next: ?string }} Result
 */

/** @type {Result} */
const STARTING = { records: [], partitions: 0, total: 0, covered: 0, scanned: 0, untested: 0, hint: null, undecided: 0, deleted: 0, faults: [], fault_count: 0, is_done: false, next: null }

/** Each run reads the topic again. `cancelled` is the key of the run that was stopped. */
const runs = { count: 0, cancelled: null }

/** @type {(changes?: Record<string, any>) => void} Starts a search, also one with the same address as the last. */
export function startSearch(changes = {}) {
  go({ search: 'all', offset: null, next: null, record: null, ...changes })
  runs.count++
  pause(false)
}

/** @type {(text: string) => string} The filter for a typed key. A number also matches the bytes of Kafka's integer serializers. */
export const keyFilter = text => `key == ${/^(0|-?[1-9]\d*)$/.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text) ? text : JSON.stringify(text)}`

/** @type {(query: Record<string, string>) => Record<string, string>} */
const scopeOf = ({ where, partition, at }) => ({ where, partition, time: at })

/** @type {(name: string, query: Record<string, string>) => import('./sources.js').Source & { run: string }} */
export function search(name, query) {
  const address = url(['topics', name, 'search'], { ...scopeOf(query), next: query.next })
  const run = `${address.replace('?', ' ')} ${runs.count}`, isCancelled = runs.cancelled === run
  if (!isCancelled) runs.cancelled = null
  // Another ending of the key closes the stream, and keeps what was found.
  const source = use('records', `${run}?${isCancelled}`, async (source, publish) => {
    if (isCancelled || source.data?.is_done) return
    publish(STARTING)
    try {
      await follow(address, source.signal, event => publish({ ...source.data, ...event }))
    } catch (error) {
      if (!source.data.is_done) throw error
    }
  })
  return { ...source, run }
}

/** @type {(result: Result, query: Record<string, string>, isCancelled: boolean) => string} */
function summary({ records, partitions, total, covered, is_done: isDone, next, fault_count: faults }, query, isCancelled) {
  const found = plural(records.length, query.next ? 'older match' : 'match', query.next ? 'older matches' : 'matches')
  const scope = `${plural(partitions, 'partition')}${query.at == null ? '' : ` since ${moment(+query.at)}`}`
  if (isDone) return `${next ? `${query.next ? '' : 'The newest '}${found}` : found} in ${scope}${faults ? ', but the search is incomplete' : ''}.`
  const done = total ? `${Math.floor(100 * covered / total)} % of ${plural(total, 'offset')}` : '0 %'
  return isCancelled ? `Cancelled at ${done}: ${found} so far.` : `Searching: ${done}, ${found} so far.`
}

/** @type {(result: Result) => any[]} What the search could not look at. */
function omissions({ faults, fault_count: faultCount, untested, hint, undecided, deleted, scanned }) {
  return [
    faults.map(problem),
    faultCount > faults.length && problem(`${spaced(faultCount - faults.length)} more parts of the topic could not be read`),
    untested > 0 && (untested === scanned ? problem(`the filter applies to no record: ${hint}`)
      : note(`The filter could not be applied to ${plural(untested, 'record')}. For the first, ${hint}.`)),
    undecided > 0 && note(`Open transactions hide the last ${plural(undecided, 'offset')} until they end.`),
    deleted > 0 && note(`Retention or a trim deleted ${plural(deleted, 'offset')} before the search had read them.`),
  ]
}

/** @type {(name: string, source: ReturnType<typeof search>, query: Record<string, string>) => any[]} */
export function searchResults(name, { data, error, run }, query) {
  const result = data ?? STARTING, isCancelled = runs.cancelled === run, isRunning = !result.is_done && !isCancelled
  if (error) return [problem(error)]
  const cancel = () => { runs.cancelled = run; server.onchange() }
  return [
    h('div.tools', { key: 'search' },
      // One button for both, so that it keeps the focus.
      h('button', { onclick: isRunning ? cancel : () => startSearch() }, isRunning ? 'Cancel search' : 'Search again'),
      result.records.length > 0 && h('a.button', { href: url(['topics', name, 'export'], { ...scopeOf(query), partial: result.untested > 0 ? 'true' : null }), download: '', title: 'All matches, as JSON lines that produce can load' }, 'Export'),
      isRunning && h('progress', { 'aria-label': 'Search progress', max: result.total || null, value: result.total ? result.covered : null }),
      h('span.soft', { 'aria-live': isRunning ? 'off' : 'polite' }, summary(result, query, isCancelled))),
    omissions(result),
    recordList(result.records, query, 'search'),
    (result.next || query.next) && h('div.tools.pages', { key: 'pages' },
      h('button', { disabled: !query.next, onclick: () => go({ next: null, record: null }) }, 'Newest matches'),
      h('button', { disabled: !result.next, onclick: () => go({ next: result.next, record: null }) }, 'Older matches')),
  ]
}
