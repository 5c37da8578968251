// The tables of topics, and the columns and misfits of one.

import { h } from './dom.js'
import { moment, plural, size, spaced, span, visible } from './format.js'
import { command, from, link, named, note, pages, problem, searching, sheet, table } from './frame.js'
import { get, now, polled, url, use } from './sources.js'
import { inLine } from './value.js'

const ROWS = 50, MISFIT_ROWS = 20
const COLUMNS = ['table', ['rows', 'n'], ['misfits', 'n'], ['files', 'n more'], ['size', 'n more'], ['lag', 'n'], ['changed', 'n more']]

/** @type {(all: Array<Record<string, any>>) => unknown[]} */
function listed(all) {
  const row = ({ name, rows, misfits, files, bytes, lag, updated_ms: updated }) => [name, h('a', { href: link(['tables', name]) }, name),
    ...[spaced(rows), misfits ? h('span.alarm', spaced(misfits)) : '0', spaced(files), size(bytes), lag === null ? '-' : spaced(lag), `${span(now() - updated)} ago`]
      .map(cell => updated === null ? '-' : cell)]
  return [table(COLUMNS, all.map(row)), all.filter(it => it.error).map(({ name, error }) => problem(`the table ${name} is not updated: ${error}`))]
}

/** @type {(info: Record<string, any>, skip?: string) => unknown[]} */
function misfitList({ name, misfits: count }, skip) {
  // Reading them costs requests to the object store, so they are loaded again only when their number changes.
  const address = url(['tables', name, 'misfits'], { skip, limit: MISFIT_ROWS })
  const found = use('misfits', `${address} ${count}`, async ({ signal }, publish) => publish(await get(address, signal)))
  const row = ({ partition, offset, time_ms: time, error, value }) => [`${partition}/${offset}`,
    h('a', { href: link(['topics', name], { partition, offset, record: `${partition}/${offset}` }) }, `${partition} / ${offset}`),
    time === null ? '' : moment(time), visible(error), inLine(value)]
  return from(found, ({ misfits, total }) => [
    table(['partition / offset', ['time', 'more'], ['reason', 'wrap'], ['value', 'more value']], misfits.map(row)), pages(total, MISFIT_ROWS),
    note('To give a column another type, rebuild the table: ', h('code', command('proglog', 'table', 'rebuild', named(name, '--type', 'FIELD=TYPE')))),
  ])
}

/** @type {(name: string, skip?: string) => import('./frame.js').Page} */
function one(name, skip) {
  const found = polled('table', url(['tables', name]), 5000)
  return {
    title: name,
    detail: found.data && `S3 clients find it as s3://${found.data.namespace}/${name} at ${location.origin}.`,
    find: false,
    sheets: [
      sheet(12, 'Table', from(found, it => listed([it]))),
      found.data?.misfits > 0 && sheet(12, ['Misfits', 'records that do not fit the columns, newest first'], misfitList(found.data, skip)),
      sheet(12, 'Columns', from(found, ({ columns }) => table(['column', 'type', 'field'], columns.map(it => [it.name, visible(it.name), it.type, visible(it.field ?? '')])))),
    ],
    command: command('proglog', 'table', 'describe', named(name)),
  }
}

/** @type {(view: import('./frame.js').View) => import('./frame.js').Page} */
export function tables({ path, query: { search, skip } }) {
  if (path[1]) return one(path[1], skip)
  const found = polled('tables', url(['tables'], { search, skip, limit: ROWS }), 2000)
  return {
    title: found.data ? plural(found.data.total, 'table') : 'Tables',
    detail: 'A topic with table.enable=true is also a Parquet and Iceberg table. Choose table.format=typed for nested values.',
    find: searching('Find a table'),
    sheets: [sheet(12, ['Tables', 'a misfit is a record that does not fit the columns'], from(found, ({ tables: all, total }) =>
      [all.length ? listed(all) : note(search ? 'No table matches the search.' : 'There are no tables.'), pages(total, ROWS)]))],
    command: command('proglog', 'table', 'list'),
  }
}
