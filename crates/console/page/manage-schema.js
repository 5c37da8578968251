// Dialogs that check and register a schema, set a compatibility level, and delete versions.

import { h } from './dom.js'
import { action, consequences, dropdown, field, fieldRow, firstFew, isSettled, openForm, preview, textArea } from './form.js'
import { plural, visible } from './format.js'
import { from, link, problem, say } from './frame.js'
import { change, get, url } from './sources.js'

const FORMATS = [['AVRO', 'Avro'], ['PROTOBUF', 'Protobuf'], ['JSON', 'JSON Schema']]
const LEVELS = {
  BACKWARD: 'A new schema can read the records of the latest version. Upgrade consumers first.',
  FORWARD: 'The latest version can read the records of a new schema. Upgrade producers first.',
  FULL: 'A new schema and the latest version can read each other’s records.',
  BACKWARD_TRANSITIVE: 'A new schema can read the records of all versions.',
  FORWARD_TRANSITIVE: 'All versions can read the records of a new schema.',
  FULL_TRANSITIVE: 'A new schema and all versions can read each other’s records.',
  NONE: 'New schemas are not checked, and may break consumers.',
}
/** The registry's limit. */
const SCHEMA_BYTES_MAX = 1 << 20

/**
 * @typedef {{ name: string, subject: string, version: number }} Reference
 * @typedef {{ schema: string, schemaType?: string, references?: Reference[] }} Source
 */

/** @type {(text: string) => Reference[]} */
const parseReferences = text => text.split('\n').map(line => line.trim()).filter(Boolean).map(line => {
  const [, name, subject, version] = line.match(/^([^=]+)=(.+):(\d+)$/) ?? []
  if (!name) throw new RangeError(`invalid reference "${line}": expected NAME=SUBJECT:VERSION`)
  return { name, subject, version: +version }
})

/** @type {(subject?: string, base?: Source) => void} `base` is the version that the form starts with. */
export function registerSchema(subject, base) {
  const references = base?.references?.map(it => `${it.name}=${it.subject}:${it.version}`).join('\n') ?? ''
  const values = { subject: '', format: base?.schemaType ?? 'AVRO', schema: base?.schema ?? '', references }
  const name = () => subject ?? values.subject.trim()
  const source = () => ({ schema: values.schema, schemaType: values.format, references: parseReferences(values.references) })
  const check = () => change('POST', url(['registry', 'compatibility', 'subjects', name(), 'versions'], { verbose: true }), source())
  const verdict = ({ is_compatible: isCompatible, messages }) => isCompatible
    ? h('p.verdict', { role: 'status' }, 'The schema is valid and compatible.')
    : consequences('The schema cannot be registered:', messages.map(visible))
  // A verdict is shown only for the text that was checked.
  let checked = null, checks = 0, fileError = null
  openForm({
    title: subject ? `Register a version of ${visible(subject)}` : 'Register a schema', label: 'Register', values,
    draw(load, redraw) {
      const current = JSON.stringify(values), isFilled = Boolean(name() && values.schema.trim())
      const result = checked === current && load('check', String(checks), async () => check())
      const onchange = async ({ target: { files: [file] } }) => {
        fileError = file?.size > SCHEMA_BYTES_MAX && `${visible(file.name)} is larger than 1 MiB, the limit for a schema`
        if (file && !fileError) values.schema = await file.text()
        values.format = { avsc: 'AVRO', proto: 'PROTOBUF' }[file?.name.split('.').at(-1)] ?? values.format
        redraw()
      }
      const onclick = () => { checked = current; checks++; redraw() }
      return {
        content: [
          fieldRow('subject',
            !subject && field(values, 'subject', 'Subject', { required: true, hint: 'Serializers expect TOPIC-value or TOPIC-key.' }),
            dropdown(values, 'format', 'Format', FORMATS)),
          textArea(values, 'schema', 'Schema', { rows: 12, required: true }),
          h('label', { key: 'file' }, 'Or load a file', h('input', { type: 'file', onchange })),
          textArea(values, 'references', 'References', { rows: 1, placeholder: 'NAME=SUBJECT:VERSION, one per line' }),
        ],
        summary: [problem(fileError), result && from(result, verdict)],
        buttons: h('button', { type: 'button', disabled: !isFilled, onclick }, 'Check'),
        isReady: isFilled,
      }
    },
    async submit() {
      const { id } = await change('POST', url(['registry', 'subjects', name(), 'versions']), source())
      say(`The schema is registered with the id ${id}.`)
      location.hash = link(['schemas', name()])
    },
  })
}

/** @type {(subject: string, level?: string) => void} */
function setCompatibility(subject, level) {
  const values = { level: level ?? 'BACKWARD' }, address = url(['registry', 'config', subject])
  const options = [...Object.keys(LEVELS).map(name => [name]), ['', 'The level of the registry']]
  openForm({
    title: `Compatibility level of ${visible(subject)}`, label: 'Save', values,
    draw: () => ({ content: dropdown(values, 'level', 'Level', options, LEVELS[values.level]) }),
    async submit() {
      // The registry answers 404 if the subject has no level of its own.
      if (values.level) await change('PUT', address, { compatibility: values.level })
      else await change('DELETE', address).catch(error => { if (error.status !== 404) throw error })
      say(`Changed the compatibility level of ${visible(subject)}.`)
    },
  })
}

/** @type {(subject: string, shown?: number) => void} */
function deleteVersions(subject, shown) {
  const values = { version: String(shown ?? '') }, path = ['registry', 'subjects', subject]
  let versions = []
  const isWhole = () => !values.version || versions.length === 1
  openForm({
    title: `Delete from ${visible(subject)}?`, label: 'Delete', values,
    draw(load) {
      const listed = load('versions', '', signal => get(url([...path, 'versions']), signal))
      versions = listed.data ?? []
      const deleted = values.version ? [values.version] : versions
      return {
        content: preview(listed, () => [
          dropdown(values, 'version', 'What to delete', [...versions.map(number => [String(number), `Version ${number}`]), ['', 'The whole subject']]),
          consequences(`This deletes ${plural(deleted.length, 'version')} (${firstFew(deleted)}):`, [
            isWhole() ? 'The subject disappears, and producers that look it up fail.' : 'Producers that look this version up fail, and new schemas are no longer checked against it.',
            'Stored records stay readable, because this is a soft delete.',
          ]),
        ]),
        isReady: isSettled(listed),
        isDestructive: true,
      }
    },
    async submit() {
      await change('DELETE', url(values.version ? [...path, 'versions', values.version] : path))
      say(`Deleted ${values.version ? `version ${values.version} of ` : ''}${visible(subject)}.`)
      location.hash = link(isWhole() ? ['schemas'] : ['schemas', subject])
    },
  })
}

/** @type {(subject: string, shown: { number?: number, source?: Source, level?: string }) => HTMLElement} */
export const subjectActions = (subject, { number, source, level }) => h('div.actions', { key: 'actions' },
  action('Register version', () => registerSchema(subject, source)),
  action('Compatibility', () => setCompatibility(subject, level)),
  action('Delete', () => deleteVersions(subject, number)))
