// The settings of a topic as form fields, and the data that a change of them would delete.

import { checkbox, dropdown, field, fieldRow } from './form.js'
import { plural, size, spaced, span } from './format.js'
import { get, now, url } from './sources.js'
import { bytesOf } from './strips.js'
import { parseDuration, parseSize } from './units.js'

/** These are shown first, and also when they are not set. */
const COMMON = ['retention.ms', 'retention.bytes', 'cleanup.policy', 'replication.factor']
const DURATION = { parse: parseDuration, show: ms => ms < 1000 ? `${ms} ms` : span(ms), expected: 'milliseconds, or a duration such as 12h or 7d' }
const SIZE = { parse: parseSize, show: size, expected: 'bytes, or a size such as 512MiB or 10GiB' }

/**
 * @typedef {{ name: string, default: string, description: string, choices: string[], has_effect: boolean }} Setting
 * @typedef {import('./form.js').Values} Values
 * @typedef {Record<string, ?string>} Changes New values by name. Null restores the default.
 */

/** @type {(signal: AbortSignal) => Promise<Setting[]>} */
export const loadCatalog = async signal => (await get(url(['topic-settings']), signal)).settings

/** @type {(name: string) => typeof SIZE | undefined} */
const unitOf = name => ({ ms: DURATION, bytes: SIZE })[name.split('.').at(-1)]

/** @type {(setting: Setting, values: Values) => HTMLElement} */
function settingField({ name, default: fallback, description, choices }, values) {
  const text = values[name] ?? '', unit = unitOf(name), defaultText = fallback ? `default: ${fallback}` : 'default'
  if (choices.length) {
    const known = [...new Set([...choices, text])].filter(Boolean)
    return dropdown(values, name, name, [['', defaultText], ...known.map(choice => [choice])], description)
  }
  const number = unit?.parse(text), isReadable = number > 0 && Number.isSafeInteger(+number)
  const reading = isReadable ? ` This is ${unit.show(+number)}.` : unit ? ` Enter ${unit.expected}.` : ''
  return field(values, name, name, { placeholder: defaultText, hint: description + reading })
}

/** @type {(catalog: Setting[], current: Record<string, string>, values: Values) => any[]} An empty field stands for the default. */
export function settingFields(catalog, current, values) {
  // A field that was edited stays, even when it is empty again.
  const isShown = ({ name, has_effect: hasEffect }) => name in current || name in values || hasEffect && values.showsAll
  const common = COMMON.flatMap(name => catalog.filter(setting => setting.name === name))
  const others = catalog.filter(setting => !COMMON.includes(setting.name) && isShown(setting))
  return [fieldRow('settings', [...common, ...others].map(setting => settingField(setting, values))), checkbox(values, 'showsAll', 'Show all settings')]
}

/** @type {(catalog: Setting[], current: Record<string, string>, values: Values) => Changes} The server rejects what cannot be parsed here. */
export function changedSettings(catalog, current, values) {
  const changes = catalog.filter(({ name }) => name in values).map(({ name }) => [name, unitOf(name)?.parse(values[name]) ?? values[name].trim()])
  return Object.fromEntries(changes.filter(([name, value]) => value !== (current[name] ?? '').trim()).map(([name, value]) => [name, value || null]))
}

/** @type {(topic: string, timeMs: number, signal: AbortSignal) => Promise<number>} */
async function countRecordsBefore(topic, timeMs, signal) {
  const offsets = async query => (await get(url(['topics', topic, 'offsets'], { ...query, partition: 'all' }), signal)).offsets
  const [starts, ends] = await Promise.all([offsets({ offset: 0 }), offsets({ time: Math.max(0, Math.round(timeMs)) })])
  return starts.reduce((sum, { offset }, at) => sum + Math.max(0, ends[at].offset - offset), 0)
}

/**
 * What a change deletes, as sentences.
 * @type {(topic: string, catalog: Setting[], current: Record<string, string>, changes: Changes, signal: AbortSignal) => Promise<string[]>}
 */
export async function lossesOf(topic, catalog, current, changes, signal) {
  const defaults = Object.fromEntries(catalog.map(setting => [setting.name, setting.default]))
  const before = { ...defaults, ...current }
  const after = { ...before, ...Object.fromEntries(Object.entries(changes).map(([name, value]) => [name, value ?? defaults[name]])) }
  const hasPolicy = (settings, policy) => settings['cleanup.policy'].includes(policy)
  const limit = (settings, name) => hasPolicy(settings, 'delete') && +settings[name] >= 0 ? +settings[name] : Infinity
  const [ms, bytes] = ['retention.ms', 'retention.bytes'].map(name => limit(after, name) < limit(before, name) ? limit(after, name) : null)
  const { rows: [stored] } = await get(url(['storage'], { topic }), signal), losses = []
  if (!stored) throw new Error(`there is no topic ${topic}`)
  if (ms !== null) {
    const old = await countRecordsBefore(topic, now() - ms, signal)
    losses.push(`Records older than ${DURATION.show(ms)}: now ${old ? `up to ${spaced(old)}` : 'none'} of ${plural(stored.records, 'record')}.`)
  }
  if (bytes !== null) {
    losses.push(`The oldest records of each partition that exceeds ${size(bytes)}. `
      + `The topic has ${size(bytesOf(stored.blocks))} in ${plural(stored.partitions, 'partition')}.`)
  }
  if (hasPolicy(after, 'compact') && !hasPolicy(before, 'compact')) {
    losses.push(`All but the newest record of each key, among ${plural(stored.records, 'record')}. New records without a key will be rejected.`)
  }
  if (before['table.enable'] === 'true' && after['table.enable'] === 'false') losses.push('The table, with its Parquet and Iceberg files.')
  else if (before['table.enable'] === 'true' && after['table.format'] !== before['table.format']) losses.push('The files of the table, which is rebuilt from the topic.')
  const keepsRowsMs = settings => ({ '-2': 0, '-1': Infinity })[settings['table.retention.ms'] ?? '-2'] ?? +settings['table.retention.ms']
  if (before['table.enable'] === 'true' && keepsRowsMs(after) < keepsRowsMs(before)) losses.push('Rows of the table whose records the topic no longer has. No other copy of them exists.')
  const replicas = +after['replication.factor']
  if ('replication.factor' in changes && replicas >= 1 && replicas < stored.copies) losses.push(`${stored.copies - replicas} of the ${stored.copies} replicas of each partition.`)
  return losses
}
