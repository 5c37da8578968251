// Files of seekfs: namespaces, versions, and which parts of each file are cached.

import { h } from './dom.js'
import { brief, plural, quoted, size, spaced, visible } from './format.js'
import { changed, command, facts, from, link, note, pagesAfter, searching, sheet, table } from './frame.js'
import { polled, url } from './sources.js'
import { heat, heatLegend, keys } from './strips.js'

const figures = () => polled('files', url(['files']), 2000)

function saved({ reads, read_bytes: readBytes, store_bytes: storeBytes, store_requests: requests }) {
  // By bytes: what was fetched ahead is a hit, and has saved nothing.
  if (!reads) return 'No file has been read since the start.'
  return `${brief(100 * Math.max(0, 1 - storeBytes / (readBytes || 1)))} % from the cache. ${size(Math.max(0, readBytes - storeBytes))} and `
    + `${plural(Math.max(0, reads - requests), 'request')} saved at the object store since the start.`
}

const linkTo = file => link(['files', file.namespace], { prefix: file.path })

/** The files that are read most. */
export const reading = most => from(figures(), data => [heat(data.reading.slice(0, most), linkTo), note(saved(data))])

function namespace(name, { v, prefix, after }) {
  const listing = polled('listing', url(['files', name], { v, prefix, after }), 2000), { data } = listing
  const versions = polled('versions', url(['files', name], { versions: true }), 30_000)
  const query = more => new URLSearchParams({ ns: name, ...v && { v }, ...more })
  const version = ([number, pins]) => [number, h('a', { href: changed({ v: number, after: null }), 'aria-current': number === data?.version && 'true' },
    number === data?.version ? h('strong', `v-${number}`) : `v-${number}`), visible(pins.join(', '))]
  return {
    title: data ? `${name}, version ${data.version}` : name,
    detail: data?.created_at && `Published ${visible(data.created_at)}.`,
    find: searching('Paths that begin with', 'prefix'),
    sheets: [
      sheet(9, ['Files', 'from the first byte to the last', keys(heatLegend)], from(listing, ({ files, next }) => [
        files.length ? heat(files, file => `/blob?${query({ v: data.version, path: file.path })}`, true) : note('There are no files.'), pagesAfter(next)])),
      sheet(3, 'Versions', from(versions, data => table(['version', 'pins'], data.versions.map(version))), v && note(h('a', { href: changed({ v: null }) }, 'Follow the latest version'))),
    ],
    command: `curl ${quoted(`${location.origin}/list?${query(prefix && { prefix })}`)}`,
  }
}

/** @param {import('./frame.js').View} view */
export function files({ path: [, name], query }) {
  if (name) return namespace(name, query)
  const now = figures(), names = polled('namespaces', url(['files'], { namespaces: true }), 30_000), search = (query.search ?? '').toLowerCase()
  const list = ({ namespaces }) => namespaces.length === 0 ? note('Nothing is published yet. ', h('code', command('seekfs', 'publish', '--help')))
    : table(['name'], namespaces.filter(name => name.toLowerCase().includes(search)).slice(0, 100).map(name => [name, h('a', { href: link(['files', name]) }, name)]))
  const [title, detail] = now.data ? saved(now.data).split(/(?<=cache)\. /) : ['Files']
  return {
    title: title.replace(/\.$/, '').replace('% from', '% of what is read comes from'),
    detail,
    find: searching('Find a namespace'),
    sheets: [
      sheet(9, ['Files being read', 'from the first byte to the last', keys(heatLegend)],
        from(now, data => data.reading.length ? heat(data.reading, linkTo, true) : note('Files appear here when somebody reads them.'))),
      sheet(3, 'Namespaces', from(names, list)),
      sheet(12, ['Since the start'], from(now, data => facts([
        ['read by clients', `${size(data.read_bytes)} in ${plural(data.reads, 'read')}`],
        ['cache hits', `${spaced(data.hits)} of ${spaced(data.hits + data.misses)}`],
        ['read from the object store', `${size(data.store_bytes)} in ${plural(data.store_requests, 'request')}`],
      ]))),
    ],
    command: `curl ${quoted(`${location.origin}/v1/files?namespaces=true`)}`,
  }
}
