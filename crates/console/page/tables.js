// The tables of topics, and the columns of one.

import { h } from './dom.js'
import { plural, size, spaced, span, visible } from './format.js'
import { command, from, link, named, note, pages, problem, searching, sheet, table } from './frame.js'
import { now, polled, url } from './sources.js'

const ROWS = 50
const COLUMNS = ['table', ['rows', 'n'], ['misfits', 'n'], ['files', 'n more'], ['size', 'n more'], ['lag', 'n'], ['changed', 'n more']]

/** @type {(all: Array<Record<string, any>>) => unknown[]} */
function listed(all) {
  const row = ({ name, rows, misfits, files, bytes, lag, updated_ms: updated }) => [name, h('a', { href: link(['tables', name]) }, name),
    ...[spaced(rows), misfits ? h('span.alarm', spaced(misfits)) : '0', spaced(files), size(bytes), lag === null ? '-' : spaced(lag), `${span(now() - updated)} ago`]
      .map(cell => updated === null ? '-' : cell)]
  return [table(COLUMNS, all.map(row)), all.filter(it => it.error).map(({ name, error }) => problem(`the table ${name} is not updated: ${error}`))]
}

/** @type {(name: string) => import('./frame.js').Page} */
function one(name) {
  const found = polled('table', url(['tables', name]), 5000)
  return {
    title: name,
    detail: found.data && `S3 clients find it as s3://${found.data.namespace}/${name} at ${location.origin}.`,
    find: false,
    sheets: [
      sheet(12, ['Table', 'a misfit has its value in raw, and the reason in error'], from(found, it => listed([it]))),
      sheet(12, 'Columns', from(found, ({ columns }) => table(['column', 'type', 'field'], columns.map(it => [it.name, visible(it.name), it.type, visible(it.field ?? '')])))),
    ],
    command: command('proglog', 'table', 'describe', named(name)),
  }
}

/** @type {(view: import('./frame.js').View) => import('./frame.js').Page} */
export function tables({ path, query: { search, skip } }) {
  if (path[1]) return one(path[1])
  const found = polled('tables', url(['tables'], { search, skip, limit: ROWS }), 2000)
  return {
    title: found.data ? plural(found.data.total, 'table') : 'Tables',
    detail: 'A topic with table.enable=true is also a Parquet and Iceberg table.',
    find: searching('Find a table'),
    sheets: [sheet(12, ['Tables', 'a misfit is a record that does not fit the columns'], from(found, ({ tables: all, total }) =>
      [all.length ? listed(all) : note('There is none.'), pages(total, ROWS)]))],
    command: command('proglog', 'table', 'list'),
  }
}
