// The dialogs that change a consumer group's offsets. Each shows the server's dry run before it can be confirmed.

import { h } from './dom.js'
import { consequences, dropdown, field, fieldRow, openForm } from './form.js'
import { iso, local, plural, spaced, visible } from './format.js'
import { command, named, note, problem, say, table } from './frame.js'
import { change, get, now, url } from './sources.js'

/** @typedef {{ group: string, topic: string }} GroupTopic */

const PREVIEW_ROWS = 8
const TARGETS = [['time', 'A time'], ['offset', 'An offset'], ['shift', 'A shift from the committed offset'], ['beginning', 'The beginning'], ['end', 'The end']]

/** @type {(text: string) => number | null} */
const integerOf = text => /^[+-]?\d+$/.test(text.trim()) && Number.isSafeInteger(+text) ? +text : null

/** @type {(values: Record<string, string>) => { body: object, flags: string[] } | null} The request's target and the command's flags, or null while the input is incomplete. */
function targetOf(values) {
  const time = +new Date(values.time), offset = integerOf(values.offset), shift = integerOf(values.shift)
  switch (values.target) {
    case 'time': return Number.isNaN(time) ? null : { body: { to: { time } }, flags: ['--to', iso(time)] }
    case 'offset': return offset === null || offset < 0 ? null : { body: { to: { offset } }, flags: ['--to', String(offset)] }
    case 'shift': return shift === null ? null : { body: { shift_by: shift }, flags: [`--shift-by=${shift}`] }
    default: return { body: { to: values.target }, flags: ['--to', values.target] }
  }
}

/** @type {(text: string) => number[] | null | undefined} Undefined for all partitions, and null for text that is no list of numbers. */
function partitionsOf(text) {
  const numbers = text.split(/[\s,]+/).filter(Boolean).map(integerOf)
  if (numbers.length === 0) return undefined
  return numbers.every(number => number !== null && number >= 0) ? numbers : null
}

/** @type {(columns: any[], rows: any[][]) => any[]} */
const firstRows = (columns, rows) =>
  [table(columns, rows.slice(0, PREVIEW_ROWS)), rows.length > PREVIEW_ROWS && note(`And ${plural(rows.length - PREVIEW_ROWS, 'more partition')}.`)]

/** @type {(group: string, body: object) => Promise<object>} The dry run, with the next record if the caller may read it. */
async function planReset(group, body) {
  const plan = await change('POST', url(['groups', group, 'reset']), { ...body, dry_run: true })
  const behind = plan.changes.find(one => one.lag > 0)
  const listed = behind && await get(url(['topics', body.topic, 'records'], { partition: behind.partition, offset: behind.new_offset, limit: 1 })).catch(() => null)
  return { ...plan, next: listed?.records[0] }
}

/** @type {(plan: { changes: object[], next?: object }) => HTMLElement} */
function resetSummary({ changes, next }) {
  const total = name => changes.reduce((sum, one) => sum + (one[name] ?? 0), 0), firsts = changes.filter(one => one.old_offset === null).length
  const isExact = changes.every(one => one.is_exact)
  return h('p', { role: 'status' }, `${isExact ? '' : 'Up to '}${plural(total('read_again'), 'record')} would be read again, and ${isExact ? '' : 'up to '}${spaced(total('skipped'))} skipped.`,
    firsts > 0 && ` ${plural(firsts, 'partition')} would get a first committed offset.`,
    next && ` The next record in partition ${next.partition} is from ${local(next.time_ms).replace('T', ' ')}.`)
}

/** @type {(lag: GroupTopic, partition?: number) => void} Without a partition, the dialog begins with all of them. */
export function resetOffsets({ group, topic }, partition) {
  const isOne = partition !== undefined
  const values = { target: isOne ? 'shift' : 'time', time: local(now() - 3_600_000), offset: '0', shift: '1', partitions: isOne ? String(partition) : '' }
  let body, plan
  function draw(load) {
    const target = targetOf(values), partitions = partitionsOf(values.partitions)
    body = target && partitions !== null && { topic, partitions, ...target.body }
    const loaded = body ? load('plan', JSON.stringify(body), planReset.bind(null, group, body)) : {}
    plan = loaded.data
    const input = {
      time: () => field(values, 'time', 'Time', { type: 'datetime-local', step: 1 }),
      offset: () => field(values, 'offset', 'Offset', { type: 'number', min: 0 }),
      shift: () => field(values, 'shift', 'Shift by', { type: 'number', hint: 'A negative number moves back. The result stays in the log.' }),
    }[values.target]
    const row = one => [one.partition, one.partition, one.old_offset ?? '–', one.new_offset, spaced(one.lag)]
    return {
      isReady: plan !== undefined && !plan.blocked_by,
      summary: [problem(partitions === null ? 'write partitions as numbers, such as 0, 2' : loaded.error ?? plan?.blocked_by), plan && resetSummary(plan)],
      content: [
        fieldRow('target', dropdown(values, 'target', 'Reset to', TARGETS), input?.()),
        field(values, 'partitions', 'Partitions', { placeholder: 'all', hint: 'For example 0, 2' }),
        h('div', { key: 'plan' }, plan ? [
          firstRows(['partition', ['committed', 'n'], ['new offset', 'n'], ['new lag', 'n']], plan.changes.map(row)),
          note(h('code', command('proglog', 'group', 'reset', named(group, `--topic=${topic}`, partitions && `--partition=${partitions}`, target.flags)))),
        ] : body && !loaded.error && note('Loading…')),
      ],
    }
  }
  async function submit() {
    // The end may have moved since the preview. Any other reset commits exactly what was shown, so a second try never shifts twice.
    if (body.to === 'end') await change('POST', url(['groups', group, 'reset']), body)
    else await change('PATCH', url(['groups', group]), { offsets: plan.changes.map(one => ({ topic, partition: one.partition, offset: one.new_offset })) })
    say(`The offsets of ${visible(group)} were reset.`)
  }
  openForm({ title: `Reset the offsets of ${visible(group)} in ${topic}?`, label: 'Reset', values, draw, submit })
}

/** @type {(lag: GroupTopic) => void} */
export function deleteOffsets({ group, topic }) {
  const send = body => change('POST', url(['groups', group, 'delete-offsets']), { topic, ...body })
  function draw(load) {
    const { data, error } = load('plan', topic, () => send({ dry_run: true }))
    const row = one => [one.partition, one.partition, one.offset, one.lag === null ? '?' : spaced(one.lag)]
    return {
      isDestructive: true,
      isReady: data !== undefined && !data.blocked_by,
      summary: [problem(error ?? data?.blocked_by), data && consequences('This cannot be undone', [
        `${plural(data.offsets.length, 'committed offset')} will be deleted. The records stay.`,
        `If the group reads ${topic} again, it starts where its auto.offset.reset says, or share.auto.offset.reset for a queue.`,
      ])],
      content: data ? [
        firstRows(['partition', ['committed', 'n'], ['lag', 'n']], data.offsets.map(row)),
        note(h('code', command('proglog', 'group', 'delete-offsets', named(group, `--topic=${topic}`)))),
      ] : !error && note('Loading…'),
    }
  }
  async function submit() {
    await send({})
    say(`The offsets of ${visible(group)} in ${topic} were deleted.`)
  }
  openForm({ title: `Delete the offsets of ${visible(group)} in ${topic}?`, label: 'Delete offsets', draw, submit })
}
