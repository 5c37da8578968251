// Segments from cold to hot, what happens to them next, and damage where it lies.

import { h } from './dom.js'
import { plural, size, span, visible } from './format.js'
import { command, from, link, named, note, pages, reaching, searching, sheet } from './frame.js'
import { now, polled, url } from './sources.js'
import { bytesOf, keys, legend, segments } from './strips.js'

const ROWS = 20

/** When a limit on age or on size next takes something of these blocks. Limits on size are for each partition. */
function due(blocks, limitMs, limitBytes, partitions) {
  const oldest = Math.min(...blocks.map(block => block.newest_ms ?? Infinity)), leftMs = oldest + limitMs - now()
  const leftBytes = limitBytes * partitions - bytesOf(blocks)
  return [
    limitMs != null && (oldest === Infinity ? `after ${span(limitMs)}` : leftMs > 0 ? `in ${span(leftMs)}` : 'now'),
    limitBytes != null && (leftBytes > 0 ? `after another ${size(leftBytes)}` : 'now'),
  ].filter(Boolean).sort((one, other) => (other === 'now') - (one === 'now')).slice(0, 2).join(' or ').replace(/^now.*/, 'as new records arrive')
}

function outlook({ blocks, retention, local_records: waiting, partition, partitions }) {
  const count = partition == null ? partitions : 1, local = blocks.filter(block => block.home === 'disk' || block.home === 'writing')
  const deleted = due(blocks, retention.ms, retention.bytes, count), left = due(local, retention.local_ms, retention.local_bytes, count)
  return [
    retention.is_tiered && (waiting ? `${plural(waiting, 'record')} will be uploaded within ${span(retention.upload_after_ms)}.` : 'All records are in the object store.'),
    retention.is_tiered && (left ? `The oldest local records are removed from the disk ${left}.` : 'They also stay on the disk.'),
    deleted ? `The oldest are deleted ${deleted}.` : 'Nothing is deleted.',
  ].filter(Boolean).join(' ')
}

/** @param {import('./frame.js').View} view */
export function storage({ path: [, name], query: { search, skip } }) {
  const found = polled('storage', name ? url(['topics', name, 'storage'], { skip, limit: ROWS }) : url(['storage'], { search, skip, limit: ROWS }), 3000)
  const { rows = [], total } = found.data ?? {}, blocks = rows.flatMap(row => row.blocks)
  const damaged = rows.filter(row => row.blocks.some(block => block.damage)).map(row => row.topic)
  const [local, stored] = [bytesOf(blocks, 'disk', 'writing'), bytesOf(blocks, 'store', 'cached')]
  const row = one => [
    name ? h('span', `partition ${one.partition}`) : h('a', { href: link(['storage', one.topic]) }, one.topic), segments(one.blocks), h('em', size(bytesOf(one.blocks))),
    one.fault && h('p.note.alarm', one.fault),
    one.blocks.filter(block => block.damage).slice(0, 3).map(({ damage }) => h('p.note', h('span.alarm', visible(damage.reason)), h('br'), h('code', reaching(damage.command)))),
    note(outlook(one)),
  ]
  return {
    title: !found.data ? 'Storage' : damaged.length ? `Records of ${damaged[0]} are damaged`
      : `${name ? `${name} has ` : ''}${size(local)} on the disk${stored ? `, and ${size(stored)} only in the object store` : ''}`,
    isAlarm: damaged.length > 0,
    detail: `Sizes count one replica${total > rows.length ? ', and totals only this page' : ''}. Files are larger, because each log preallocates space.`,
    find: !name ? searching('Find a topic') : undefined,
    sheets: [sheet(12, ['Segments from cold to hot', keys(legend)], from(found, () => [h('div.strip', rows.map(row)), total === 0 && note('No topic matches the search.'), pages(total, ROWS)]))],
    command: name ? command('proglog', 'topic', 'describe', named(name)) : command('proglog', 'topic', 'list'),
  }
}
