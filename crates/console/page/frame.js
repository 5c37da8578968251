// What all pages are made of: the address, sheets, tables, questions and commands.

import { h, morph } from './dom.js'
import { quoted, spaced } from './format.js'
import { server } from './sources.js'

/**
 * What a page is drawn from.
 * @typedef {{ path: string[], query: Record<string, string>, parts: object, live?: object }} View
 * What it gives: words for its head, its sheets, and what does the same in a shell.
 * @typedef {{ title: string, isAlarm?: boolean, detail?: any, find?: object, tools?: any, sheets: any[], command?: string }} Page
 */

/** Whether what moves is held still. */
export const motion = { resumes: 0, isPaused: false }
export function pause(isPaused = !motion.isPaused) {
  motion.isPaused = isPaused
  if (!isPaused) motion.resumes++
  server.onchange()
}

/** Page, moment and filter are in the address, so it can be sent to somebody. */
export function route() {
  const [path, ...query] = location.hash.replace(/^#\/?/, '').split('?')
  const decoded = part => { try { return decodeURIComponent(part) } catch { return part } }
  return { path: path.split('/').filter(Boolean).map(decoded), query: Object.fromEntries(new URLSearchParams(query.join('?'))) }
}

export function link(path, query = {}) {
  const rest = new URLSearchParams(Object.entries(query).filter(([, value]) => value != null && value !== ''))
  return `#/${path.map(encodeURIComponent).join('/')}${rest.size ? '?' : ''}${rest}`
}

/** The address of this page with some parameters changed. */
export const changed = changes => link(route().path, { ...route().query, ...changes })
export const go = changes => { location.hash = changed(changes) }
/** The same for small steps, which the browser's history need not keep. */
export const step = changes => location.replace(changed(changes))

/** A field in the head that searches a list at the server. */
export const searching = (label, name = 'search') =>
  ({ label, value: route().query[name], oninput: value => step({ [name]: value, skip: null, after: null }) })

export const sheet = (width, title, ...content) => {
  const [name, ...notes] = [title].flat()
  return h('section', { style: { '--w': width }, key: name, 'aria-label': name }, h('h2', name, notes.map(note => h('small', note))), content)
}

export const note = (...text) => h('p.note', text)
export const problem = text => text && h('p.note.alarm', { role: 'alert' }, sentence(text))
export const sentence = text => text[0].toUpperCase() + text.slice(1) + (/[.?]$/.test(text) ? '' : '.')

/** What `draw` makes of the data of a source, and why there is none or it is old. */
export const from = ({ data, error }, draw) => [problem(error), data ? draw(data) : !error && note('Loading…')]

/** @param {Array<[string, string?]|string>} columns names, with classes */
export function table(columns, rows) {
  const classOf = at => Array.isArray(columns[at]) && columns[at][1]
  return h('div.wide', h('table',
    h('thead', h('tr', columns.map((column, at) => h('th', { class: classOf(at), scope: 'col' }, [column].flat()[0])))),
    h('tbody', rows.map(([key, ...cells]) => h('tr', { key }, cells.map((cell, at) => h('td', { class: classOf(at) }, cell)))))))
}

export const facts = pairs => h('dl', pairs.filter(Boolean).map(([name, ...value]) => [h('dt', name), h('dd', value)]))

/** The way to the other pages of a list. */
export function pages(total, limit, name = 'skip') {
  const skip = +route().query[name] || 0
  return (total > limit || skip > 0) && h('div.tools.pages',
    h('button', { disabled: skip === 0, onclick: () => go({ [name]: Math.max(0, skip - limit) || null }) }, 'Previous'),
    h('button', { disabled: skip + limit >= total, onclick: () => go({ [name]: skip + limit }) }, 'Next'),
    h('span.soft', `${spaced(Math.min(total, skip + 1))} to ${spaced(Math.min(total, skip + limit))} of ${spaced(total)}`))
}

const PAGE_ROWS = 50

/** One page of a list that the browser has whole, with only the items whose `textOf` contains the search. */
export function pagedTable(columns, items, textOf, row, emptyText) {
  const { search = '', skip } = route().query, found = items.filter(item => textOf(item).toLowerCase().includes(search.toLowerCase()))
  const shown = found.slice(+skip || 0, (+skip || 0) + PAGE_ROWS)
  return [found.length ? table(columns, shown.map(row)) : note(items.length ? 'Nothing matches the search.' : emptyText), pages(found.length, PAGE_ROWS)]
}

/** The same for lists that say what their next page comes after. */
export const pagesAfter = next => (next || route().query.after) && h('div.tools.pages',
  h('button', { disabled: !route().query.after, onclick: () => go({ after: null }) }, 'First'),
  h('button', { disabled: !next, onclick: () => go({ after: next }) }, 'Next'))

export const select = (label, options, chosen, onchange) => h('select', { 'aria-label': label, onchange: event => onchange(event.target.value) },
  options.map(([value, text]) => h('option', { value, selected: String(value) === String(chosen ?? '') }, text)))

export const liveButton = (isLive, text, onclick) => h('button.live', { class: isLive && 'on', onclick }, text)

/** What was done a moment ago. */
export const notice = { text: '' }
export function say(text) {
  notice.text = text
  clearTimeout(notice.timer)
  notice.timer = setTimeout(() => { notice.text = ''; server.onchange() }, 6000)
  server.onchange()
}

/** Closes what was opened beside a list, and gives the focus back to that. */
export function close(parameter) {
  document.querySelector('.records [aria-current] a, .records a')?.focus({ preventScroll: true })
  step({ [parameter]: null })
}

let copied = null
export function copyButton(label, text) {
  const onclick = async ({ target }) => {
    // Without TLS, only pages of this machine have a clipboard.
    if (navigator.clipboard) await navigator.clipboard.writeText(text).catch(() => prompt('Copy this:', text))
    else prompt('Copy this:', text)
    copied = text
    // A dialog is not redrawn with the page.
    target.textContent = 'Copied'
    setTimeout(() => { copied = null; server.onchange() }, 1500)
    server.onchange()
  }
  return h('button', { type: 'button', onclick }, copied === text ? 'Copied' : label)
}

/** The subcommands of `proglog` that `lsfs` has, with their names there. It runs the others as `lsfs proglog`. */
const IN_LSFS = {
  topic: 'topics', group: 'groups', table: 'tables', schema: 'schemas', transaction: 'transactions',
  cluster: 'cluster', status: 'status', produce: 'produce', consume: 'consume', acl: 'acl', user: 'user', quota: 'quota', top: 'top',
}

/** Spells a command for the program that serves this page, and adds the server's address. */
export function reaching(text) {
  const inLsfs = (whole, product, name) => `lsfs ${product === 'proglog' && IN_LSFS[name] || whole}`
  const command = server.program === 'lsfs' ? text.replace(/^(proglog|seekfs|kvs) ([\w-]+)/, inLsfs) : text
  const [program, name, next] = command.split(' ')
  const isClient = program === 'proglog' ? name !== 'fsck' : program === 'lsfs' && (name === 'proglog' ? next !== 'fsck' : Object.values(IN_LSFS).includes(name))
  if (!isClient || name === 'cluster' && next === 'rescue') return command
  const address = `${location.hostname}:${location.port || (location.protocol === 'https:' ? 443 : 80)}`
  // Also for the default address, since the current profile may name another cluster.
  const flags = ` --server ${quoted(address)}` + (location.protocol === 'https:' ? ' --tls-ca-file CA' : '')
  return command.replace(/( -- ('([^']|'\\'')*'|[^\s']+))?$/, last => flags + last)
}

export const command = (...words) => reaching(words.flat(Infinity).filter(word => word || word === 0).map(quoted).join(' '))

/** The words for a name and flags. A name that somebody has chosen must not become a flag. */
export const named = (name, ...flags) => name.startsWith('-') ? [flags, '--', name] : [name, flags]

function createDialog(title) {
  const dialog = document.body.appendChild(h('dialog', { 'aria-label': title }))
  dialog.onclose = () => dialog.remove()
  return dialog
}

/**
 * Asks before a change, and returns the dialog. If `act` fails, the dialog stays open; a RangeError says that its input is invalid.
 * `summary` and `buttons` stay in view when `content` scrolls.
 * @param {(redraw: () => void) => { content: any, summary?: any, buttons?: any, isReady?: boolean, isDestructive?: boolean }} draw
 */
export function confirm(title, label, draw, act) {
  const dialog = createDialog(title)
  let error = null, isBusy = false
  const onsubmit = async event => {
    event.preventDefault()
    const fields = Object.fromEntries(new FormData(event.target))
    error = null
    isBusy = true
    redraw()
    try {
      await act(fields)
      return dialog.close()
    } catch (failure) {
      error = failure.status || failure instanceof RangeError ? failure.message : `${failure.message}; the change may still have been applied`
    }
    isBusy = false
    redraw()
    dialog.querySelector('[type=submit]').focus()
  }
  const oninput = () => { if (error) { error = null; redraw() } }
  function redraw() {
    const { content, summary, buttons, isReady = true, isDestructive } = draw(redraw)
    morph(dialog, h('div', h('form', { onsubmit, oninput }, h('h2', title), h('div.content', content),
      h('footer', h('div.summary', summary, problem(error)), h('div.tools',
        h('button', { type: 'submit', class: isDestructive ? 'destructive' : 'primary', disabled: isBusy || !isReady }, label), buttons,
        h('button', { type: 'button', key: 'cancel', onclick: () => dialog.close() }, 'Cancel'))))))
  }
  redraw()
  dialog.showModal()
  // Pressing Enter twice must not delete anything.
  if (document.activeElement.matches('.destructive')) dialog.querySelector('footer button:last-child').focus()
  return dialog
}

/** Shows the result of a change until it is closed. */
export function inform(title, content, buttons) {
  const dialog = createDialog(title)
  dialog.append(h('form', h('h2', title), h('div.content', content),
    h('footer', h('div.tools', buttons, h('button', { type: 'button', onclick: () => dialog.close() }, 'Close')))))
  dialog.showModal()
}
