// Dialogs that create, configure, grow and delete a topic. Each loads the topic's current state when it opens.

import { h } from './dom.js'
import { action, consequences, field, fieldRow, firstFew, isSettled, openForm, preview } from './form.js'
import { plural, size, visible } from './format.js'
import { from, link, note, say } from './frame.js'
import { produce } from './produce.js'
import { change, get, url } from './sources.js'
import { bytesOf } from './strips.js'
import { changedSettings, loadCatalog, lossesOf, settingFields } from './topic-settings.js'

/** A node with an object store sets these for a new topic, so the catalog's defaults may not apply. */
const CHOSEN_BY_NODE = ['remote.storage.enable', 'local.retention.bytes']

/** @type {(name: string, signal: AbortSignal) => Promise<Record<string, string>>} The settings that differ from the defaults. */
const loadSettings = async (name, signal) => (await get(url(['topics', name], { limit: 0 }), signal)).settings

/** @type {(name: string, signal: AbortSignal) => Promise<Record<string, any>>} */
async function loadStorage(name, signal) {
  const { rows: [stored] } = await get(url(['storage'], { topic: name }), signal)
  if (!stored) throw new Error(`there is no topic ${name}`)
  return stored
}

/** @type {() => void} */
export function createTopic() {
  const values = { name: '', partitions: '1' }
  let catalog = []
  openForm({
    title: 'Create a topic', label: 'Create', values,
    draw(load) {
      const loaded = load('catalog', '', loadCatalog)
      catalog = loaded.data?.map(setting => CHOSEN_BY_NODE.includes(setting.name) ? { ...setting, default: '' } : setting) ?? []
      return {
        content: [
          fieldRow('topic',
            field(values, 'name', 'Name', { required: true, maxlength: 249, hint: 'Letters, digits, dots, underscores and hyphens.' }),
            field(values, 'partitions', 'Partitions', { type: 'number', min: 1, required: true, hint: 'Partitions can be added later, but not removed.' })),
          from(loaded, () => settingFields(catalog, {}, values)),
        ],
      }
    },
    async submit() {
      const name = values.name.trim()
      await change('POST', url(['topics']), { name, partitions: +values.partitions, settings: changedSettings(catalog, {}, values) })
      say(`Created the topic ${name}.`)
      location.hash = link(['topics', name])
    },
  })
}

/** @type {(name: string) => void} */
function configure(name) {
  const values = {}
  let changes = {}
  const loadForm = async signal => {
    const [catalog, current] = await Promise.all([loadCatalog(signal), loadSettings(name, signal)])
    Object.assign(values, current)
    return { catalog, current }
  }
  openForm({
    title: `Edit the configuration of ${name}`, label: 'Save', values,
    draw(load) {
      const form = load('form', '', loadForm)
      if (!form.data) return { content: from(form, () => null), isReady: false }
      const { catalog, current } = form.data, wanted = changedSettings(catalog, current, values)
      const losses = Object.keys(wanted).length > 0 && load('losses', JSON.stringify(wanted), signal => lossesOf(name, catalog, current, wanted, signal))
      changes = wanted
      return {
        content: [note('An empty field uses the default.'), settingFields(catalog, current, values)],
        summary: losses && preview(losses, items => consequences('This permanently deletes:', items)),
        isReady: losses && isSettled(losses),
        isDestructive: losses?.data?.length > 0,
      }
    },
    async submit() {
      await change('PATCH', url(['topics', name]), { settings: changes })
      say(`Changed ${Object.keys(changes).join(', ')} of ${name}.`)
    },
  })
}

/** @type {(name: string) => void} */
function addPartitions(name) {
  const values = {}
  openForm({
    title: `Add partitions to ${name}`, label: 'Add partitions', values,
    draw(load) {
      const stored = load('storage', '', signal => loadStorage(name, signal)), has = stored.data?.partitions
      return {
        content: [
          field(values, 'partitions', 'New number of partitions', { type: 'number', min: has && has + 1, required: true, hint: has && `The topic has ${plural(has, 'partition')}.` }),
          preview(stored, ({ records }) => consequences('This cannot be undone:', [
            'Partitions cannot be removed again.',
            `Producers will send most keys to another partition than before${records ? `, while the ${plural(records, 'stored record')} stay where they are` : ''}. `
              + 'A consumer may then read a new record of a key before an older one.',
          ])),
        ],
        isReady: isSettled(stored),
      }
    },
    async submit() {
      await change('PATCH', url(['topics', name]), { partitions: +values.partitions })
      say(`${name} has ${plural(+values.partitions, 'partition')} now.`)
    },
  })
}

/** @type {(name: string, signal: AbortSignal) => Promise<string[]>} What is deleted with a topic, as sentences. */
async function contentsOf(name, signal) {
  const [stored, settings, { lags, total }] = await Promise.all([loadStorage(name, signal), loadSettings(name, signal), get(url(['lags'], { topic: name }), signal)])
  const groups = lags.map(({ group, members }) => visible(group) + (members ? ` (${plural(members, 'active member')})` : ''))
  return [
    `${stored.fault ? 'At least ' : ''}${plural(stored.records, 'record')} (${size(bytesOf(stored.blocks))}, counted by offsets) in ${plural(stored.partitions, 'partition')}`
      + `${stored.records > stored.local_records && stored.retention.is_tiered ? ', including those in tiered storage' : ''}.`,
    settings['table.enable'] === 'true' && 'Its table, with the Parquet and Iceberg files.',
    total > 0 && `The committed offsets of ${plural(total, 'consumer group')}: ${firstFew(groups, total)}.`,
  ]
}

/** @type {(name: string) => void} */
function deleteTopic(name) {
  const values = {}
  openForm({
    title: `Delete the topic ${name}?`, label: 'Delete', values,
    draw(load) {
      const contents = load('contents', '', signal => contentsOf(name, signal))
      return {
        content: [preview(contents, items => consequences('This permanently deletes:', items)), field(values, 'name', 'Type the name of the topic to confirm')],
        isReady: isSettled(contents) && values.name?.trim() === name,
        isDestructive: true,
      }
    },
    async submit() {
      await change('DELETE', url(['topics', name]))
      say(`Deleted the topic ${name}.`)
      location.hash = link(['topics'])
    },
  })
}

/** @type {(name: string) => HTMLElement} The buttons for the `tools` of a topic's page. */
export const topicActions = name => h('div.actions', { key: 'actions' },
  action('Produce', () => produce(name)),
  action('Edit configuration', () => configure(name)),
  action('Add partitions', () => addPartitions(name)),
  action('Delete', () => deleteTopic(name)))
