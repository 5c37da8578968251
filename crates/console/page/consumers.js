// Consumer groups and queues: their lag, in time first, and their members.

import { h } from './dom.js'
import { action } from './form.js'
import { plural, spaced, span, visible } from './format.js'
import { command, from, link, named, note, pages, searching, sheet, table } from './frame.js'
import { deleteOffsets, resetOffsets } from './group-offsets.js'
import { spark } from './plot.js'
import { polled, url } from './sources.js'

const ROWS = 50, PARTITION_ROWS = 50
const TRENDS = { growing: 'losing ground', shrinking: 'catching up', steady: 'steady' }

const isAlarm = lag => lag.is_alarm
/** Only a share group has records in flight. */
const isQueue = lag => lag.in_flight !== undefined
const QUEUE_COLUMNS = [['in flight', 'n'], ['redeliveries', 'n more']]
const queueCells = (one, missing) => isQueue(one) ? [spaced(one.in_flight), spaced(one.redeliveries)] : [missing, missing]
/** A sum without the partitions whose leaders are unreachable is only a lower bound. */
const atLeast = (lag, text) => lag.unknown === 0 ? text : lag.records ? `≥ ${text}` : '?'
const timeOf = lag => h('span', { class: isAlarm(lag) && 'alarm', title: lag.unknown > 0 && `The lag of ${plural(lag.unknown, 'partition')} is unknown` },
  atLeast(lag, lag.records ? span(lag.lag_ms) : '0'))

function directionOf(lag) {
  if (lag.members === 0) return 'no members'
  if (lag.records === 0) return lag.unknown > 0 ? 'unknown' : 'keeps up'
  return lag.uncommitted > 0 && lag.trend === 'steady' ? 'no commit yet' : TRENDS[lag.trend]
}

export function lagTable(lags, isNarrow) {
  const hasQueues = !isNarrow && lags.some(isQueue)
  const row = lag => [`${lag.group} ${lag.topic}`,
    h('a', { href: link(['groups', lag.group]) }, visible(lag.group)), h('a.soft', { href: link(['topics', lag.topic]) }, lag.topic), timeOf(lag), atLeast(lag, spaced(lag.records)),
    ...hasQueues ? [isQueue(lag) ? 'queue' : 'consumer', ...queueCells(lag, '–')] : [],
    ...isNarrow ? [] : [directionOf(lag)], spark(lag.hour, isAlarm(lag) ? 'alarm' : lag.records ? 'ink' : 'soft', directionOf(lag))]
  const columns = ['group', 'topic', ['time', 'n'], ['records', 'n'], ...hasQueues ? [['type', 'more'], ...QUEUE_COLUMNS] : [],
    ...isNarrow ? [] : [['direction', 'n more']], ['last hour', 'n more']]
  return lags.length ? table(columns, lags.map(row)) : note('No consumer group has subscribed or committed an offset yet.')
}

function headline(lag) {
  const outlook = lag.members === 0 ? ', and has no members' : lag.trend === 'steady' ? '' : `, and ${TRENDS[lag.trend]}`
  return `${visible(lag.group)} is ${span(lag.lag_ms)} behind ${lag.topic}${outlook}`
}

function group(name, query) {
  const found = polled('lags', url(['lags'], { group: name }), 1000), lags = found.data?.lags ?? [], [worst] = lags
  const info = polled('group', url(['groups', name]), 5000), skip = +query.skip || 0
  const partitions = lag => {
    const sorted = lag.partitions.toSorted((one, other) => other.lag_ms - one.lag_ms || other.records - one.records)
    const isEmpty = lag.members === 0
    const row = one => [one.partition, one.partition, one.lag_ms == null ? '?' : one.records ? span(one.lag_ms) : '0', one.records == null ? '?' : spaced(one.records),
      one.offset < 0 ? 'none' : one.offset, ...isQueue(lag) ? queueCells(one, '?') : [],
      ...isEmpty ? [action('Move…', () => resetOffsets(lag, one.partition), `partition ${one.partition}`)] : []]
    const columns = ['partition', ['time', 'n'], ...isQueue(lag) ? [['backlog', 'n'], ['start offset', 'n'], ...QUEUE_COLUMNS] : [['records', 'n'], ['committed', 'n']],
      ...isEmpty ? [['offset', 'n']] : []]
    return sheet(12, [`Partitions of ${lag.topic}`, 'the worst first'],
      table(columns, sorted.slice(skip, skip + PARTITION_ROWS).map(row)), pages(sorted.length, PARTITION_ROWS),
      h('div.tools', h('button', { key: 'reset', disabled: !isEmpty, 'aria-haspopup': 'dialog', onclick: () => resetOffsets(lag) }, 'Reset offsets…'),
        lag.partitions.some(one => one.offset >= 0) && action('Delete offsets…', () => deleteOffsets(lag), `in ${lag.topic}`),
        !isEmpty && h('span.soft', 'Offsets can be reset when the group has no members.')))
  }
  const members = ({ members, subscriptions }) => members.length === 0 ? note('The group has no members.')
    : table(['client', ['host', 'more'], subscriptions ? 'topics' : 'partitions'],
      members.slice(0, 200).map(one => [one.id, visible(one.client_id), visible(one.host), visible((subscriptions?.[one.id] ?? one.partitions).join(', '))]))
  return {
    title: !worst ? visible(name) : worst.records > (worst.in_flight ?? 0) ? headline(worst) : lags.some(lag => lag.unknown > 0) ? `The lag of ${visible(name)} is unknown` : `${visible(name)} keeps up`,
    isAlarm: worst && isAlarm(worst),
    detail: info.data?.type === 'share' ? 'The group is a queue. The time is the age of the oldest record that waits for a worker.'
      : 'The time is the age of the oldest record that the group has not committed.',
    sheets: [sheet(12, 'Lag', from(found, () => lagTable(lags))), lags.map(partitions), sheet(12, 'Members', from(info, members))],
    command: command('proglog', 'group', 'describe', named(name)),
  }
}

/** Consumers of committed records wait for these. Those of a moment would only flicker. */
function openTransactions() {
  const open = polled('transactions', url(['transactions'], { limit: 10 }), 5000).data?.transactions.filter(one => one.open_ms >= 1000) ?? []
  const row = one => [one.id, visible(one.id), span(one.open_ms), span(one.timeout_ms), one.state, one.partitions.slice(0, 8).join(', ')]
  return open.length === 0 ? [] : sheet(12, ['Open transactions', 'the oldest first'],
    table(['transactional id', ['open for', 'n'], ['timeout', 'n more'], ['state', 'more'], 'blocks'], open.map(row)))
}

/** @param {import('./frame.js').View} view */
export function consumers({ path: [, name], query }) {
  if (name) return group(name, query)
  const found = polled('lags', url(['lags'], { search: query.search, skip: query.skip, limit: ROWS }), 1000), lags = found.data?.lags
  const worst = lags?.find(isAlarm) ?? lags?.[0], isAll = !query.search && !query.skip
  return {
    title: !worst || !isAll ? 'Consumers' : worst.lag_ms >= 10_000 ? headline(worst)
      : lags.some(lag => lag.unknown > 0) ? 'The lag of some partitions is unknown' : 'No consumer is more than 10 seconds behind',
    isAlarm: isAll && worst && isAlarm(worst),
    detail: 'The time is the age of the oldest record that a group has not committed.',
    find: searching('Find a group'),
    sheets: [sheet(12, ['Groups', 'the furthest behind first'], from(found, ({ total }) => [query.search && !total ? note('No group matches the search.') : lagTable(lags), pages(total, ROWS)])),
      openTransactions()],
    command: command('proglog', 'group', 'list'),
  }
}
