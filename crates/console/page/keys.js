// Stores of kvs: keys by prefix, a value, and changes as they are made.

import { h } from './dom.js'
import { clock, size } from './format.js'
import { changed, close, command, copyButton, facts, from, link, liveButton, motion, note, pagesAfter, pause, searching, select, sheet, step } from './frame.js'
import { follow, now, polled, url, use } from './sources.js'
import { inFull, inLine } from './value.js'

const CHANGES = 50

function changes(name, prefix) {
  const address = url(['keys', name, 'changes'], { prefix })
  return use('changes', address.replace('?', ' '), (source, publish) => follow(address, source.signal, event => {
    const { list = [], hasPassed, count = 0 } = source.data ?? {}, fresh = event.changes.map((change, at) => ({ ...change, ms: now(), number: count + at }))
    if (source.data && !source.error && !fresh.length && !event.has_passed) return
    publish({ list: motion.isPaused ? list : [...fresh.reverse(), ...list].slice(0, CHANGES), hasPassed: hasPassed || event.has_passed || motion.isPaused, count: count + fresh.length })
  }))
}

const rows = (pairs, chosen, hasTimes) => h('div.list', h('table.records',
  h('thead', h('tr', h('th.long', 'key'), h('th', 'value'), hasTimes && h('th.time', 'seen'))),
  h('tbody', pairs.map((pair, at) => h('tr', { key: pair.number ?? pair.id, 'aria-current': !hasTimes && pair.id === chosen && 'true', onclick: event => { event.preventDefault(); step({ key: pair.id }) } },
    h('td', h('a', { href: changed({ key: pair.id }), tabindex: at === 0 || pair.id === chosen ? 0 : -1 }, inLine(pair.key))), h('td', pair.value ? inLine(pair.value) : h('span.soft', 'removed')), hasTimes && h('td.soft', clock(pair.ms)))))))

const opened = (name, id) => sheet(5, 'Value', from(polled('value', url(['keys', name, 'value'], { id }), 2000), ({ key, value }) => [
  facts([['key', inLine(key)], ['size', size(value.bytes)]]), inFull(value),
  h('div.tools.pages', value.text != null && !value.is_cut && copyButton('Copy', value.text),
    h('a.button', { href: url(['keys', name, 'value'], { id, save: true }), download: '' }, 'Save'), h('button.close', { onclick: () => close('key') }, 'Close')),
]))

/** @param {import('./frame.js').View} view */
export function keys({ path, query: { prefix, after, key } }) {
  const known = polled('stores', url(['keys'])), stores = known.data?.stores ?? []
  const name = path[1] ?? stores[0]?.name, dir = stores.find(store => store.name === name)?.dir
  if (!name) return { title: 'Keys', sheets: [sheet(12, 'Keys', from(known, () => null))] }
  const listed = polled('keys', url(['keys', name], { prefix, after }), 3000)
  return {
    title: prefix ? `Keys of ${name} that begin with “${prefix}”` : `Keys of ${name}`,
    detail: dir && `In ${dir}. The console cannot change keys.`,
    find: searching('Keys that begin with', 'prefix'),
    tools: [
      stores.length > 1 && select('Key-value store', stores.map(store => [store.name, store.name]), name, other => { location.hash = link(['keys', other]) }),
      liveButton(!motion.isPaused, motion.isPaused ? 'Paused' : 'Live', () => pause()),
    ],
    sheets: [
      sheet(key ? 7 : 12, ['Keys', 'sorted'], from(listed, ({ keys, next }) => [keys.length ? rows(keys, key) : note('There are no keys.'), pagesAfter(next)])),
      key && Object.assign(opened(name, key), { className: 'opened' }),
      sheet(12, ['Changes', 'live, newest first'], from(changes(name, prefix), ({ list, hasPassed }) =>
        [list.length ? rows(list, key, true) : note('None since this page was opened.'), hasPassed && note('Some changes were skipped.')])),
    ],
    command: dir && command('kvs', '--dir', dir, 'list', prefix && ['--', prefix]),
  }
}
