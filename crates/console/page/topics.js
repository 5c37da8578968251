// All topics, a page at a time.

import { h } from './dom.js'
import { action } from './form.js'
import { plural, size, spaced, span } from './format.js'
import { command, from, link, note, pages, searching, sheet, table } from './frame.js'
import { createTopic } from './manage-topic.js'
import { now, polled, url } from './sources.js'
import { bytesOf } from './strips.js'

const ROWS = 20

/** @param {import('./frame.js').View} view */
export function topics({ query: { search, skip } }) {
  const found = polled('topics', url(['storage'], { search, skip, limit: ROWS }), 2000), { data } = found
  const row = ({ topic, partitions, copies, records, blocks, fault }) => {
    const newest = Math.max(...blocks.map(block => block.newest_ms ?? -Infinity))
    return [topic, h('a', { href: link(['topics', topic]) }, topic), spaced(partitions), copies, spaced(records), size(bytesOf(blocks)),
      fault ? h('span.alarm', { title: fault }, fault) : records ? `${span(now() - newest)} ago` : '']
  }
  const columns = ['topic', ['partitions', 'n more'], ['replicas', 'n more'], ['records', 'n'], ['size', 'n'], ['newest record', 'n']]
  return {
    title: !data ? 'Topics' : search ? `${plural(data.total, 'topic')} with “${search}” in the name` : plural(data.total, 'topic'),
    detail: 'Open a topic to browse and search its records, to produce, or to configure it.',
    find: { ...searching('Find a topic'), onenter: () => { if (data?.rows.length) location.hash = link(['topics', data.rows[0].topic]) } },
    tools: action('Create topic', createTopic),
    sheets: [sheet(12, ['Topics', 'sizes count one replica'], from(found, ({ rows, total }) =>
      [rows.length ? table(columns, rows.map(row)) : note(search ? 'No topic matches the search.' : 'There are no topics.'), pages(total, ROWS)]))],
    command: command('proglog', 'topic', 'list'),
  }
}
