// Rows of blocks, whose colours say where data lies.

import { h } from './dom.js'
import { moment, plural, size, visible } from './format.js'

export const HOMES = { store: 'object store', cached: 'cached', disk: 'local disk', writing: 'being written' }
const PARTS = { s: ['store', 'object store'], m: ['cached', 'in memory'], d: ['disk', 'local disk'] }

export const legend = Object.entries(HOMES)
export const heatLegend = Object.values(PARTS)
export const keys = homes => h('span', homes.map(([home, name]) => h('span.key', { class: home }, name)))

export const bytesOf = (blocks, ...homes) => blocks.reduce((sum, block) => sum + (!homes.length || homes.includes(block.home) ? block.bytes : 0), 0)

/** Segments from cold to hot. */
export function segments(blocks) {
  const most = Math.max(1, ...blocks.map(block => block.bytes))
  const said = legend.filter(([home]) => bytesOf(blocks, home)).map(([home, name]) => `${size(bytesOf(blocks, home))} ${name}`)
  return h('div.bar', { role: 'img', 'aria-label': said.join(', ') || 'nothing' }, blocks.map(({ home, bytes, segments, newest_ms: newest, damage }) => h('i', {
    class: damage ? 'damaged' : home,
    style: { 'flex-grow': 1 + 3 * bytes / most },
    title: `${plural(segments, 'segment')}, ${size(bytes)}, ${HOMES[home]}${newest == null ? '' : `, until ${moment(newest)}`}${damage ? ', damaged' : ''}`,
  })))
}

/** Files, each from its first byte to its last. */
export const heat = (files, href, hasSizes) => h('div.strip', { style: hasSizes && { 'grid-template-columns': 'minmax(60px, 38%) minmax(0, 1fr) auto' } }, files.map(file => {
  const cached = Math.round(100 * file.heat.replaceAll('s', '').length / file.heat.length)
  return [
    h('a', { href: href(file), title: visible(`${file.namespace}/${file.path}`) }, visible(hasSizes ? file.path : file.path.split('/').at(-1))),
    h('div.bar.heat', { role: 'img', 'aria-label': `about ${cached} % cached` }, [...file.heat].map(part => h('i', { class: PARTS[part][0] }))),
    h('em', hasSizes && size(file.bytes)),
  ]
}))
