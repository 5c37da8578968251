// Consumer groups: how far each lags, in time first, and letting one go on elsewhere.

import { h } from './dom.js'
import { iso, local, plural, spaced, span, visible } from './format.js'
import { command, confirm, from, link, named, note, pages, problem, say, searching, sheet, table } from './frame.js'
import { spark } from './plot.js'
import { change, get, now, polled, url } from './sources.js'

const ROWS = 50, PARTITION_ROWS = 50, PARTITIONS_MAX = 128
/** As for the headline, a lag counts from here on. */
const LAG_MS = 30_000
const TRENDS = { growing: 'losing ground', shrinking: 'catching up', steady: 'steady' }

const isAlarm = lag => lag.lag_ms >= LAG_MS && lag.trend === 'growing' && lag.members > 0
const timeOf = lag => h('span', { class: isAlarm(lag) && 'alarm', title: lag.unknown > 0 && `${plural(lag.unknown, 'partition')} did not answer` },
  lag.unknown > 0 && '≥ ', lag.records ? span(lag.lag_ms) : '0')
const directionOf = lag => lag.members === 0 ? 'no members' : lag.records ? TRENDS[lag.trend] : 'keeps up'

export function lagTable(lags, isNarrow) {
  const row = lag => [`${lag.group} ${lag.topic}`,
    h('a', { href: link(['groups', lag.group]) }, visible(lag.group)), h('a.soft', { href: link(['topics', lag.topic]) }, lag.topic), timeOf(lag), spaced(lag.records),
    ...isNarrow ? [] : [directionOf(lag)], spark(lag.hour, isAlarm(lag) ? 'alarm' : lag.records ? 'ink' : 'soft', directionOf(lag))]
  const columns = ['group', 'topic', ['time', 'n'], ['records', 'n'], ...isNarrow ? [] : [['direction', 'n more']], ['last hour', 'n more']]
  return lags.length ? table(columns, lags.map(row)) : note('No consumer group has committed an offset yet.')
}

/** Where all partitions of a topic would go on. */
async function offsetsAt(topic, wanted) {
  const { rows: [{ partitions }] } = await get(url(['storage'], { topic })), offsets = []
  for (let first = 0; first < partitions; first += PARTITIONS_MAX) {
    const partition = `${first}-${Math.min(partitions, first + PARTITIONS_MAX) - 1}`
    offsets.push(...(await get(url(['topics', topic, 'offsets'], { ...wanted, partition }))).offsets)
  }
  return offsets
}

function reset({ group, topic, partitions }) {
  let kind = 'time', text = local(now() - 3_600_000), preview = null, error = null, asked = 0
  async function look(redraw) {
    const wanted = { time: { time: +new Date(text) }, offset: { offset: +text }, beginning: { offset: 0 }, end: { offset: Number.MAX_SAFE_INTEGER } }[kind]
    const turn = ++asked
    preview = error = null
    queueMicrotask(redraw)
    if (Number.isNaN(wanted.time ?? wanted.offset) || text === '' && ['time', 'offset'].includes(kind)) return
    try {
      const offsets = await offsetsAt(topic, wanted), first = await get(url(['topics', topic, 'records'], { ...wanted, limit: 3 })).catch(() => null)
      if (turn === asked) preview = { offsets, first: first?.records[0], to: kind === 'time' ? iso(wanted.time) : kind === 'offset' ? text : kind }
    } catch (failure) {
      if (turn === asked) error = failure.message
    }
    redraw()
  }
  function shown({ offsets, first, to }) {
    const moves = offsets.map(one => ({ ...one, from: partitions.find(known => known.partition === one.partition)?.offset }))
    const sum = sign => moves.reduce((sum, { from, offset }) => sum + Math.max(0, sign * ((from ?? offset) - offset)), 0)
    return [
      h('p', { role: 'status' }, `${plural(sum(1), 'record')} would be read again, and ${spaced(sum(-1))} skipped.`,
        first && ` The next one would be of ${local(first.time_ms).replace('T', ' ')}.`),
      table(['partition', ['now at', 'n'], ['then at', 'n'], ['left to read', 'n']], moves.slice(0, 8).map(one =>
        [one.partition, one.partition, one.from == null ? '–' : one.from, one.offset, spaced(one.next_offset - one.offset)])),
      moves.length > 8 && note(`And ${plural(moves.length - 8, 'more partition')}.`),
      note(h('code', command('proglog', 'group', 'reset', named(group, `--topic=${topic}`, '--to', to)))),
    ]
  }
  confirm(`Let ${visible(group)} go on elsewhere in ${topic}?`, 'Reset', redraw => {
    if (asked === 0) look(redraw)
    const onchange = ({ target }) => { kind = target.value; text = kind === 'time' ? local(now() - 3_600_000) : '0'; look(redraw) }
    const kinds = [['time', 'At a time'], ['offset', 'At an offset'], ['beginning', 'At the beginning'], ['end', 'At the end']]
    const type = { time: 'datetime-local', offset: 'number' }[kind]
    return {
      isReady: preview != null,
      content: [
        h('div.tools', h('select', { 'aria-label': 'Where', onchange }, kinds.map(([value, name]) => h('option', { value, selected: value === kind }, name))),
          type && h('input', { type, key: type, step: 1, min: kind === 'offset' && 0, value: text, 'aria-label': kind, oninput: ({ target }) => { text = target.value; look(redraw) } })),
        problem(error), h('div', preview && shown(preview)),
      ],
    }
  }, async () => {
    // The end has moved since the preview.
    const offsets = kind === 'end' ? await offsetsAt(topic, { offset: Number.MAX_SAFE_INTEGER }) : preview.offsets
    await change('PATCH', url(['groups', group]), { offsets: offsets.map(({ partition, offset }) => ({ topic, partition, offset })) })
    say(`${visible(group)} was reset.`)
  })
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
    const row = one => [one.partition, one.partition, one.lag_ms == null ? '?' : one.records ? span(one.lag_ms) : '0', one.records == null ? '?' : spaced(one.records), one.offset]
    return sheet(12, [`Partitions of ${lag.topic}`, 'the worst first'],
      table(['partition', ['time', 'n'], ['records', 'n'], ['goes on at', 'n']], sorted.slice(skip, skip + PARTITION_ROWS).map(row)), pages(sorted.length, PARTITION_ROWS),
      h('div.tools', h('button', { disabled: lag.members > 0, onclick: () => reset(lag) }, 'Reset…'), lag.members > 0 && h('span.soft', 'A group can be reset when it has no members.')))
  }
  const members = ({ members }) => members.length === 0 ? note('It has none.')
    : table(['client', ['host', 'more'], 'partitions'], members.slice(0, 200).map(one => [one.id, visible(one.client_id), visible(one.host), visible(one.partitions.join(', '))]))
  return {
    title: !worst ? visible(name) : worst.records ? headline(worst) : `${visible(name)} keeps up`,
    isAlarm: worst && isAlarm(worst),
    detail: 'The time is the age of the oldest record that the group has not committed.',
    sheets: [sheet(12, 'Lag', from(found, () => lagTable(lags))), lags.map(partitions), sheet(12, 'Members', from(info, members))],
    command: command('proglog', 'group', 'describe', named(name)),
  }
}

/** Consumers of committed records wait for these. Those of a moment would only flicker. */
function openTransactions() {
  const open = polled('transactions', url(['transactions'], { limit: 10 }), 5000).data?.transactions.filter(one => one.open_ms >= 1000) ?? []
  const row = one => [one.id, visible(one.id), span(one.open_ms), span(one.timeout_ms), one.state, one.partitions.slice(0, 8).join(', ')]
  return open.length === 0 ? [] : sheet(12, ['Open transactions', 'the oldest first'],
    table(['transactional id', ['open for', 'n'], ['timeout', 'n more'], ['state', 'more'], 'holds up'], open.map(row)))
}

/** @param {import('./frame.js').View} view */
export function consumers({ path: [, name], query }) {
  if (name) return group(name, query)
  const found = polled('lags', url(['lags'], { search: query.search, skip: query.skip, limit: ROWS }), 1000), lags = found.data?.lags
  const worst = lags?.find(isAlarm) ?? lags?.[0], isAll = !query.search && !query.skip
  return {
    title: !worst || !isAll ? 'Consumers' : worst.lag_ms >= 10_000 ? headline(worst) : 'No consumer is more than 10 seconds behind',
    isAlarm: isAll && worst && isAlarm(worst),
    detail: 'The time is the age of the oldest record that a group has not committed.',
    find: searching('Find a group'),
    sheets: [sheet(12, ['Groups', 'the furthest behind first'], from(found, ({ total }) => [query.search && !total ? note('None has this in its name.') : lagTable(lags), pages(total, ROWS)])),
      openTransactions()],
    command: command('proglog', 'group', 'list'),
  }
}
