// Keys and values. They are hostile: all of this makes text, and no more of it than a page can bear.

import { h } from './dom.js'
import { size, visible } from './format.js'

/** @typedef {{ text?: string, base64?: string, bytes: number, is_cut?: boolean }} Shown */

// JSON is never turned into objects for showing: large numbers would change, and a value that was cut could not be shown.
const TOKEN = /"(?:[^"\\]|\\.)*"?(?:\s*:)?|[{}[\],]|[^\s"{}[\],]+/g
const TOKENS_MAX = 20_000
const INDENT_MAX = 24
const HEX_BYTES_MAX = 16_384

const bytesOf = shown => Uint8Array.from(atob(shown.base64), letter => letter.charCodeAt(0))
const hex = bytes => Array.from(bytes, byte => byte.toString(16).padStart(2, '0')).join(' ')
const isName = token => token.startsWith('"') && token.endsWith(':')

/** @type {(token: string) => string} The content of a JSON string, or of a field's name, without its escapes. */
function bare(token) {
  const content = token.replace(/^"|"\s*:?$/g, '')
  try { return JSON.parse(`"${content}"`).replaceAll('\n', '\u240a') } catch { return content }
}

/** Text, with the words that were looked for marked. */
function marked(text, words) {
  const lower = text.toLowerCase(), word = lower.length === text.length && words.find(word => lower.includes(word))
  if (!word) return visible(text)
  const at = lower.indexOf(word)
  return [visible(text.slice(0, at)), h('mark', visible(text.slice(at, at + word.length))), visible(text.slice(at + word.length))]
}

/** The words that a filter looks for. */
export const wordsOf = (filter = '') =>
  (/[=<>([&|"]/.test(filter) ? [...filter.matchAll(/"([^"]+)"|'([^']+)'/g)].map(found => found[1] ?? found[2]) : filter.split(/\s+/))
    .filter(Boolean).map(word => word.toLowerCase())

/** @type {(record: object, part: 'key' | 'value') => ?Shown} As its schema decodes it, or else as it is stored. */
export const readable = (record, part) => record[`${part}_decoded`]?.json ?? record[part]

/** @param {?Shown} shown */
export function inLine(shown, words = []) {
  if (!shown) return h('span.soft', 'null')
  if (shown.text == null) return h('span.soft', hex(bytesOf(shown).slice(0, 64)))
  if (!/^\s*\{\s*"/.test(shown.text)) return marked(shown.text.replaceAll('\n', '\u240a'), words)
  const tokens = shown.text.match(TOKEN).slice(1, 80)
  if (tokens.at(-1) === '}' && !shown.is_cut) tokens.pop()
  return h('span.json', tokens.filter(token => token !== ',').map(token =>
    [isName(token) ? h('b', marked(bare(token), words)) : /^-?\d/.test(token) ? h('strong', marked(token, words)) : marked(bare(token) || token, words), ' ']))
}

export function indented(text) {
  const tokens = /^\s*[[{]/.test(text) && text.length < 1e6 && text.match(TOKEN)
  if (!tokens || tokens.length > TOKENS_MAX) return null
  try { JSON.parse(text) } catch { return null }
  let depth = 0
  const line = () => '\n' + '  '.repeat(Math.min(depth, INDENT_MAX))
  return tokens.map((token, at) => {
    if ('{['.includes(token)) return '}]'.includes(tokens[at + 1]) ? token : (depth++, token + line())
    if ('}]'.includes(token)) return '{['.includes(tokens[at - 1]) ? token : (depth--, line() + token)
    return token === ',' ? token + line() : isName(token) ? h('b', visible(token), ' ') : /^-?\d/.test(token) ? h('strong', token) : visible(token)
  })
}

function dump(bytes) {
  const lines = []
  for (let at = 0; at < Math.min(bytes.length, HEX_BYTES_MAX); at += 8) {
    const part = bytes.slice(at, at + 8), letters = String.fromCharCode(...part.map(byte => byte >= 32 && byte < 127 ? byte : 46))
    lines.push(`${at.toString(16).padStart(4, '0')}  ${hex(part).padEnd(23)}  ${letters}`)
  }
  return lines.join('\n')
}

const drawn = new WeakMap()

/** A whole value: JSON indented, text as it is, and all else in hex. */
export function inFull(shown) {
  if (!shown) return h('pre.soft', 'null')
  if (!drawn.has(shown)) {
    const bytes = shown.text == null && bytesOf(shown)
    drawn.set(shown, h('pre.json', { tabindex: 0, 'aria-label': 'Value' }, bytes ? dump(bytes) : !shown.is_cut && indented(shown.text) || visible(shown.text)))
  }
  const isCut = shown.is_cut || shown.text == null && shown.bytes > HEX_BYTES_MAX
  return [drawn.get(shown).cloneNode(true), isCut && h('p.note', `This is the beginning of ${size(shown.bytes)}. Save it to get the rest.`)]
}
