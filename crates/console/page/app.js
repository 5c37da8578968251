// Draws the page that the address names, whenever there is something new. The address and the last answers are all the state.

import { acls } from './acls.js'
import { cluster } from './cluster.js'
import { consumers } from './consumers.js'
import { h, morph } from './dom.js'
import { files } from './files.js'
import { clock, spaced, span } from './format.js'
import { copyButton, link, motion, notice, pause, problem, route } from './frame.js'
import { keys } from './keys.js'
import { overview } from './overview.js'
import { quotas } from './quotas.js'
import { schemas } from './schemas.js'
import { signIn, signOut } from './sign-in.js'
import { drawing, follow, heartbeat, now, polled, repeat, server, stopAll, url, within } from './sources.js'
import { storage } from './storage.js'
import { tables } from './tables.js'
import { topic } from './topic.js'
import { topics } from './topics.js'
import { users } from './users.js'

/** Each with the part of the server that it needs, and what stands beside its name. Without its `right`, a page is left out of the menu. */
const PAGES = [
  { path: '', name: 'Overview', part: 'topics', draw: overview },
  { path: 'topics', name: 'Topics', part: 'topics', beside: live => live?.topics, draw: view => (view.path[1] ? topic : topics)(view) },
  { path: 'groups', name: 'Consumers', part: 'groups', beside: live => live?.groups, draw: consumers },
  { path: 'schemas', name: 'Schemas', part: 'topics', draw: schemas },
  { path: 'tables', name: 'Tables', part: 'topics', draw: tables },
  { path: 'cluster', name: 'Cluster', part: 'cluster', beside: live => live?.nodes, draw: cluster },
  { path: 'storage', name: 'Storage', part: 'topics', draw: storage },
  { path: 'files', name: 'Files', part: 'files', beside: () => 'seekfs', draw: files },
  { path: 'keys', name: 'Keys', part: 'keys', beside: () => 'kvs', draw: keys },
  { path: 'users', name: 'Users', part: 'topics', right: 'access', draw: users },
  { path: 'acls', name: 'ACLs', part: 'topics', right: 'access', draw: acls },
  { path: 'quotas', name: 'Quotas', part: 'topics', right: 'quotas', draw: quotas },
]

let isSigningIn = false, parts = null

function navigation(shown, current, live) {
  const beside = value => value != null && h('span', typeof value === 'number' ? spaced(value) : value)
  return h('nav', { 'aria-label': 'Pages' },
    h('a.mark', { href: '#/' }, h('img', { src: '/console/icon.svg', alt: '', width: 26, height: 16 }), parts?.program ?? 'lsfs'),
    shown.filter(page => !page.right || parts.parts.includes(page.right)).map(page => h('a', { href: link([page.path]), 'aria-current': page === current && 'page' }, page.name, beside(page.beside?.(live)))),
    parts && !server.refusal && h('footer', h('div', [parts.node, parts.version].filter(Boolean).join(', ')), h('div', `up ${span((server.lostAt ?? now()) - parts.started_ms)}`),
      parts.user ? h('button', { onclick: signOut }, `Sign out ${parts.user}`) : h('button', { onclick: () => { isSigningIn = true; redraw() } }, 'Sign in')))
}

function head({ title, isAlarm, detail, find, tools }) {
  find ??= parts?.parts.includes('topics') && { label: 'Find a topic', onenter: search => { location.hash = link(['topics'], { search }) } }
  return h('header', h('div', h('h1', { class: isAlarm && 'alarm' }, title), h('p', detail)),
    find && h('input', {
      id: 'find', type: 'search', key: find.label, placeholder: `${find.label}  /`, 'aria-label': find.label, value: find.value ?? '', autocomplete: 'off',
      oninput: event => find.oninput?.(event.target.value), onkeydown: event => { if (event.key === 'Enter') find.onenter?.(event.target.value.trim()) },
    }), tools)
}

function screen() {
  const { path, query } = route(), isNode = parts?.parts.includes('topics')
  const beat = server.refusal ? {} : isNode
    ? heartbeat('live', (signal, take) => follow(url(['live']), signal, take))
    : heartbeat('parts', (signal, take) => repeat(url(['parts']), signal, said => { parts = said; take(said) }))
  // A node that has started again may be another program.
  if (isNode && !server.refusal) parts = polled('parts', url(['parts']), 10_000).data ?? parts
  server.program = parts?.program ?? server.program
  const live = beat.data?.status && beat.data, shown = server.refusal ? [] : PAGES.filter(page => parts?.parts.includes(page.part))
  const current = path.length ? shown.find(page => page.path === path[0]) : shown[0]
  const page = server.refusal || isSigningIn ? signIn()
    : current ? within(`/${path.join('/')}`, () => current.draw({ path, query, parts, live }))
    : { title: parts ? 'This server has no such page' : beat.error ? 'The server has refused the request' : '', find: false, sheets: [] }
  document.title = `${page.isAlarm ? '! ' : ''}${path[1] ?? current?.name ?? 'Console'} · ${parts?.node ?? parts?.program ?? 'lsfs'}`
  return h('div', navigation(shown, current, live), h('main', { class: server.lostAt && 'away' },
    h('p.lost', { role: 'alert' }, server.lostAt && `${parts?.node ?? 'The server'} has not answered since ${clock(server.lostAt)}. The page shows its last data, and resumes when it is back.`),
    h('p.notice', { role: 'status' }, notice.text), head(page), problem(!server.lostAt && beat.error), h('div.grid', { key: path.join('/') }, page.sheets),
    page.command && h('div.command', h('code', page.command), copyButton('Copy command', page.command))))
}

let isDue = false
function redraw() {
  if (isDue) return
  isDue = true
  requestAnimationFrame(() => {
    isDue = false
    morph(document.getElementById('app'), drawing(screen))
    document.querySelectorAll('canvas').forEach(canvas => canvas.paint?.(canvas))
  })
}

/** Goes to the next or the last row of the list that has the focus, or of the first one. */
function walk(by) {
  const list = document.activeElement.closest('tbody, .strip') ?? document.querySelector('main :is(tbody, .strip):has(a)')
  const links = [...list?.querySelectorAll(':scope > a, td:first-child a') ?? []]
  const at = links.findIndex(one => one === document.activeElement), chosen = links.findIndex(one => one.closest('[aria-current]'))
  const next = links[Math.max(0, (at < 0 ? chosen : at) + by)]
  next?.focus()
  if (next?.closest('.records')) next.click()
  return links.length > 0
}

addEventListener('keydown', event => {
  const { key, target } = event
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey || target.matches('select') || document.querySelector('dialog[open]')) return
  if (target.matches('input')) {
    if (key === 'Escape') target.blur()
    if (key !== 'ArrowDown' || !target.matches('#find, .grow')) return
  }
  if (key === 'Escape') document.querySelector('.opened .close')?.click()
  else if (key === '/') document.getElementById('find')?.select()
  else if (key === ' ' && !target.matches('button') && document.querySelector('.live')) pause()
  else if (!(key === 'ArrowDown' && walk(1) || key === 'ArrowUp' && walk(-1))) return
  event.preventDefault()
})
addEventListener('hashchange', ({ oldURL, newURL }) => {
  if (oldURL.split('?')[0] !== newURL.split('?')[0]) {
    motion.isPaused = isSigningIn = false
    scrollTo(0, 0)
  }
  redraw()
})
addEventListener('resize', redraw)
// A hidden tab asks the node for nothing.
document.addEventListener('visibilitychange', () => document.hidden ? stopAll() : redraw())
matchMedia('(prefers-color-scheme: dark)').onchange = server.onchange = redraw
redraw()
