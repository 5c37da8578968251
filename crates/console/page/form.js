// Dialogs with forms: their fields, and the previews that they load before a change is confirmed.

import { h } from './dom.js'
import { confirm, note, problem } from './frame.js'

/** A preview that depends on typed text is loaded when the text has not changed for this long. */
const DEBOUNCE_MS = 250
const FIELDS = 'input, select, textarea'

/**
 * @typedef {Record<string, any>} Values What the fields hold, by their names.
 * @typedef {{ data?: any, error?: string }} Loaded
 * @typedef {(name: string, key: string, work: (signal: AbortSignal) => Promise<any>) => Loaded} Load Runs `work` once for each `key`.
 * @typedef {{ content: any, summary?: any, buttons?: any, isReady?: boolean, isDestructive?: boolean }} Drawn
 */

/**
 * Opens a dialog whose fields write to `values`. It is drawn again after each edit, and stays open if `submit` fails.
 * @param {{ title: string, label: string, values?: Values, draw: (load: Load, redraw: () => void) => Drawn, submit: () => Promise<void> }} form
 */
export function openForm({ title, label, values = {}, draw, submit }) {
  const loads = new Map()
  const loader = redraw => (name, key, work) => {
    const before = loads.get(name)
    if (before?.key === key) return before
    before?.stop.abort()
    const loaded = { key, stop: new AbortController() }, { signal } = loaded.stop
    loads.set(name, loaded)
    setTimeout(async () => {
      if (signal.aborted) return
      await work(signal).then(data => { loaded.data = data }, error => { loaded.error = error.message })
      if (signal.aborted) return
      const hadFields = dialog.querySelector(FIELDS)
      redraw()
      if (!hadFields) dialog.querySelector(FIELDS)?.focus()
    }, before ? DEBOUNCE_MS : 0)
    return loaded
  }
  const dialog = confirm(title, label, redraw => {
    const oninput = ({ target }) => {
      if (!target.name) return
      values[target.name] = target.type === 'checkbox' ? target.checked : target.value
      redraw()
    }
    const drawn = draw(loader(redraw), redraw)
    return { ...drawn, content: h('div', { oninput }, drawn.content), summary: h('div', { oninput }, drawn.summary) }
  }, submit)
  dialog.addEventListener('close', () => { for (const { stop } of loads.values()) stop.abort() })
}

/** @type {(loaded: Loaded) => boolean} A preview that has failed does not block the change: a broken topic must stay deletable. */
export const isSettled = ({ data, error }) => data !== undefined || error !== undefined

/** @type {(name: string, label: string, control: HTMLElement, hint?: any) => HTMLElement} */
const labelled = (name, label, control, hint) => h('label', { key: name }, label, control, hint && h('small', hint))

/** @type {(values: Values, name: string, label: string, options?: Record<string, any>) => HTMLElement} `options` are a `hint` and attributes. */
export function field(values, name, label, { hint, ...attributes } = {}) {
  // A password must not become an attribute of the document.
  const value = attributes.type === 'password' ? null : values[name] ?? ''
  return labelled(name, label, h('input', { name, value, autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false', ...attributes }), hint)
}

/** @type {(values: Values, name: string, label: string, options?: Record<string, any>) => HTMLElement} */
export function textArea(values, name, label, { hint, ...attributes } = {}) {
  const value = values[name] ?? ''
  return labelled(name, label, h('textarea', { name, value, autocapitalize: 'off', spellcheck: 'false', ...attributes }, value), hint)
}

/** @type {(values: Values, name: string, label: string, options: string[][], hint?: any) => HTMLElement} Each option is a value and its text. */
export function dropdown(values, name, label, options, hint) {
  const option = ([value, text = value]) => h('option', { value, selected: value === (values[name] ?? '') }, text)
  return labelled(name, label, h('select', { name }, options.map(option)), hint)
}

/** @type {(values: Values, name: string, label: string) => HTMLElement} */
export const checkbox = (values, name, label) =>
  h('label.check', { key: name }, h('input', { type: 'checkbox', name, checked: Boolean(values[name]) }), label)

/** @type {(key: string, ...fields: any[]) => HTMLElement} Fields side by side, where the screen is wide enough. */
export const fieldRow = (key, ...fields) => h('div.fields', { key }, fields)

/** @type {(title: string, items: any[]) => HTMLElement | false} What a change will do. Empty items are left out. */
export function consequences(title, items) {
  const shown = items.filter(Boolean)
  return shown.length > 0 && h('div.consequences', { key: title, role: 'status' }, h('strong', title), h('ul', shown.map(item => h('li', item))))
}

/** @type {(loaded: Loaded, draw: (data: any) => any) => any} */
export function preview({ data, error }, draw) {
  if (error !== undefined) return problem(`the effect of this change is unknown: ${error}`)
  return data === undefined ? note('Loading…') : draw(data)
}

/** @type {(items: string[], total?: number) => string} The first few of a list. */
export function firstFew(items, total = items.length) {
  const shown = items.slice(0, 8)
  return shown.join(', ') + (total > shown.length ? ` and ${total - shown.length} more` : '')
}

/** @type {(label: string, onclick: () => void, object?: string) => HTMLElement} A button that opens a dialog. In a table, it names its row's `object`. */
export const action = (label, onclick, object) =>
  h('button', { type: 'button', key: label, 'aria-haspopup': 'dialog', 'aria-label': object && `${label} ${object}`, onclick }, label)
