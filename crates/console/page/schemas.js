// The subjects of the schema registry, and what differs between two versions.

import { h } from './dom.js'
import { action } from './form.js'
import { plural, visible } from './format.js'
import { command, facts, from, go, link, named, note, pages, searching, select, sheet, table } from './frame.js'
import { registerSchema, subjectActions } from './manage-schema.js'
import { polled, url } from './sources.js'
import { indented } from './value.js'

const ROWS = 50
const LINES_MAX = 5000
/** With more pairs of lines between the first and the last change, all of those lines count as changed. */
const PAIRS_MAX = 4e6

/** @type {(schema: string) => string[]} */
const linesOf = schema => h('pre', indented(schema) ?? visible(schema.replaceAll('\r\n', '\n'))).textContent.trimEnd().split('\n')

/**
 * The lines of both texts by their longest common subsequence, each with the tag that shows it.
 * @type {(before: string[], after: string[]) => Array<['del' | 'ins' | 'div', string]>}
 */
function difference(before, after) {
  // A new last member adds a comma to the one before it.
  const [old, fresh] = [before, after].map(lines => lines.map(line => line.replace(/,$/, '')))
  let first = 0, oldEnd = old.length, freshEnd = fresh.length
  while (first < oldEnd && old[first] === fresh[first]) first++
  while (oldEnd > first && freshEnd > first && old[oldEnd - 1] === fresh[freshEnd - 1]) { oldEnd--; freshEnd-- }
  const width = freshEnd - first + 1, pairs = (oldEnd - first + 1) * width
  const common = new Uint16Array(pairs > PAIRS_MAX ? 0 : pairs), at = (i, j) => (i - first) * width + j - first
  for (let i = oldEnd - 1; common.length && i >= first; i--) {
    for (let j = freshEnd - 1; j >= first; j--) {
      common[at(i, j)] = old[i] === fresh[j] ? common[at(i + 1, j + 1)] + 1 : Math.max(common[at(i + 1, j)], common[at(i, j + 1)])
    }
  }
  const lines = after.slice(0, first).map(line => ['div', line])
  for (let i = first, j = first; i < oldEnd || j < freshEnd;) {
    if (i < oldEnd && j < freshEnd && old[i] === fresh[j]) { i++; lines.push(['div', after[j++]]) }
    else if (i === oldEnd || j < freshEnd && common[at(i, j + 1)] > common[at(i + 1, j)]) lines.push(['ins', after[j++]])
    else lines.push(['del', before[i++]])
  }
  return lines.concat(after.slice(freshEnd).map(line => ['div', line]))
}

/** @type {(name: string, query: Record<string, string>) => import('./frame.js').Page} */
function subject(name, query) {
  const path = ['registry', 'subjects', name, 'versions'], listed = polled('versions', url(path), 5000), numbers = listed.data ?? []
  const number = +query.version || numbers.at(-1), against = +(query.against ?? numbers.findLast(other => other < number) ?? 0)
  const level = polled('level', url(['registry', 'config', name], { defaultToGlobal: true }), 5000).data?.compatibilityLevel
  const shown = number ? polled('version', url([...path, number], { deleted: true })) : listed
  const other = against ? polled('against', url([...path, against])) : shown
  const text = ({ schema, references = [] }) =>
    [...references.map(it => visible(`// ${it.name} is version ${it.version} of ${it.subject}`)), ...linesOf(schema)]
  const compared = (version, base) => {
    const lines = difference(text(base), text(version))
    return [facts([['id', version.id], ['type', version.schemaType ?? 'AVRO']]),
      h('pre.schema', { tabindex: 0, 'aria-label': 'Schema' }, lines.slice(0, LINES_MAX).map(([tag, line]) => h(tag, line))),
      lines.length > LINES_MAX && note(`These are the first of ${plural(lines.length, 'line')}.`)]
  }
  // Indenting must not change the text, so a schema with invisible characters is edited as it is stored.
  const editable = ({ schema }) => visible(schema) === schema ? linesOf(schema).join('\n') : schema
  const source = shown.data?.schema ? { ...shown.data, schema: editable(shown.data) } : undefined
  return {
    title: name,
    detail: listed.data && level && `${plural(numbers.length, 'version')}. The compatibility level is ${level}.`,
    find: false,
    tools: [
      numbers.length > 1 && [
        select('Version', numbers.map(it => [it, `Version ${it}`]), number, version => go({ version, against: null })),
        select('Compare with', [[0, 'No comparison'], ...numbers.filter(it => it !== number).map(it => [it, `Compare with version ${it}`])], against, it => go({ against: it })),
      ],
      subjectActions(name, { number, source, level }),
    ],
    sheets: [sheet(12, against ? `Changes from version ${against} to ${number}` : 'Schema', from(shown, version => from(other, base => compared(version, base))))],
    command: command('proglog', 'schema', 'get', named(name), !name.startsWith('-') && number),
  }
}

/** @type {(view: import('./frame.js').View) => import('./frame.js').Page} */
export function schemas({ path, query }) {
  if (path[1]) return subject(path[1], query)
  const { id, search = '', skip = 0 } = query
  const found = polled('subjects', id ? url(['registry', 'schemas', 'ids', id, 'versions'], { deleted: true }) : url(['registry', 'subjects']), 5000)
  const rows = found.data?.map(row => id ? row : { subject: row }).filter(row => row.subject.toLowerCase().includes(search.toLowerCase()))
  const cells = ({ subject: name, version }) => [`${name} ${version}`, h('a', { href: link(['schemas', name], { version }) }, name, version && `, version ${version}`)]
  return {
    title: id ? `Schema ${id}` : rows ? plural(rows.length, 'subject') : 'Schemas',
    detail: `Clients find the schema registry at ${location.origin}/v1/registry.`,
    find: searching('Find a subject'),
    tools: action('Register schema', () => registerSchema()),
    sheets: [sheet(12, 'Subjects', from(found, () =>
      [rows.length ? table(['subject'], rows.slice(+skip, +skip + ROWS).map(cells)) : note(search ? 'No subject matches the search.' : 'There are no subjects.'), pages(rows.length, ROWS)]))],
    command: command('proglog', 'schema', 'list'),
  }
}
