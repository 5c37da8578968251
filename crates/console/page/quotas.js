// Client quotas: the byte rates of users and client ids.

import { h } from './dom.js'
import { action, consequences, dropdown, field, fieldRow, openForm } from './form.js'
import { plural, size, visible } from './format.js'
import { command, from, pagedTable, problem, say, searching, sheet } from './frame.js'
import { change, polled, url } from './sources.js'
import { parseSize } from './units.js'

const RATES = { producer_byte_rate: 'produce', consumer_byte_rate: 'consume' }
const PARTS = { user: 'user', client_id: 'client id' }

/**
 * A name is null if the quota does not depend on it, and empty for the default.
 * @typedef {{ user: ?string, client_id: ?string, rates: Record<string, ?number> }} Quota
 * @typedef {import('./form.js').Values} Values
 */

/** @type {(quota: Quota) => string} */
const nameOf = quota => Object.entries(PARTS).filter(([part]) => quota[part] !== null)
  .map(([part, label]) => quota[part] ? `${label} ${visible(quota[part])}` : `each ${label}`).join(', ')

/** @type {(values: Values) => any[]} */
const entityFields = values => Object.entries(PARTS).map(([part, label]) => fieldRow(part,
  dropdown(values, `${part}_scope`, `Applies to ${label}s`, [['named', `One ${label}`], ['default', `Each ${label}, as the default`], ['', `All ${label}s together`]]),
  values[`${part}_scope`] === 'named' && field(values, part, `Name of the ${label}`, { required: true, pattern: '.*\\S.*' })))

/** @type {(values: Values, part: string) => ?string} */
const partOf = (values, part) => ({ named: values[part]?.trim() || undefined, default: '' })[values[`${part}_scope`]] ?? null

/** @type {(text: string) => ?number} Null for no limit. */
function rateOf(text) {
  if (!text.trim()) return null
  const rate = +parseSize(text.replace(/\/s\s*$/, ''))
  if (!(rate > 0 && Number.isSafeInteger(rate))) throw new RangeError(`invalid rate "${text}": expected bytes per second, such as 1048576 or 10MiB`)
  return rate
}

/** @type {(all: Quota[], quota?: Quota) => void} Without `quota`, it creates one. */
function editQuota(all, quota) {
  const values = { user_scope: 'named', ...Object.fromEntries(Object.keys(RATES).map(key => [key, String(quota?.rates[key] ?? '')])) }
  const entity = () => quota ?? { user: partOf(values, 'user'), client_id: partOf(values, 'client_id') }
  const rateField = ([key, verb]) => {
    const bytes = +parseSize(values[key])
    return field(values, key, `Bytes per second to ${verb}`, { placeholder: 'no limit', hint: bytes > 0 ? `This is ${size(bytes)}/s on each node.` : 'Such as 1048576 or 10MiB.' })
  }
  openForm({
    title: quota ? `Edit the quota of ${nameOf(quota)}` : 'Create a quota', label: quota ? 'Save' : 'Create', values,
    draw() {
      const { user, client_id: client } = entity(), exists = !quota && all.some(other => other.user === user && other.client_id === client)
      const isForAll = !quota && !values.user_scope && !values.client_id_scope
      return {
        content: [!quota && entityFields(values), fieldRow('rates', Object.entries(RATES).map(rateField))],
        summary: problem(exists ? 'this quota exists already: edit it in the list' : isForAll && 'a quota must apply to users, to client ids, or to both'),
        isReady: !exists && !isForAll && Object.keys(RATES).some(key => values[key].trim()),
      }
    },
    async submit() {
      await change('PATCH', url(['quotas']), { ...entity(), rates: Object.fromEntries(Object.keys(RATES).map(key => [key, rateOf(values[key])])) })
      say(`Saved the quota of ${nameOf(entity())}.`)
    },
  })
}

/** @type {(quota: Quota) => void} */
function deleteQuota(quota) {
  const limits = Object.entries(quota.rates).map(([key, rate]) => `The limit of ${size(rate)}/s to ${RATES[key]}.`)
  openForm({
    title: `Delete the quota of ${nameOf(quota)}?`, label: 'Delete',
    draw: () => ({ content: [consequences('This removes:', limits), h('p', 'A less specific quota applies then, if there is one.')], isDestructive: true }),
    async submit() {
      await change('PATCH', url(['quotas']), { ...quota, rates: Object.fromEntries(Object.keys(RATES).map(key => [key, null])) })
      say(`Deleted the quota of ${nameOf(quota)}.`)
    },
  })
}

/** @type {() => import('./frame.js').Page} */
export function quotas() {
  const found = polled('quotas', url(['quotas']), 5000), all = found.data?.quotas
  const row = quota => [JSON.stringify([quota.user, quota.client_id]), nameOf(quota),
    ...Object.keys(RATES).map(key => quota.rates[key] ? `${size(quota.rates[key])}/s` : h('span.soft', '–')),
    [action('Edit', () => editQuota(all, quota), nameOf(quota)), action('Delete', () => deleteQuota(quota), nameOf(quota))]]
  const columns = [['applies to', 'wrap'], ['produce', 'n'], ['consume', 'n'], ['actions', 'buttons']]
  return {
    title: all ? plural(all.length, 'quota') : 'Quotas',
    detail: 'The most specific quota applies to a client. Each node allows the whole rate.',
    find: searching('Find a quota'),
    tools: action('Create quota', () => editQuota(all ?? [])),
    sheets: [sheet(12, 'Quotas', from(found, () => pagedTable(columns, all, nameOf, row, 'There are no quotas.')))],
    command: command('proglog', 'quota', 'list'),
  }
}
