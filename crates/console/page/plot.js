// What is drawn on a canvas: lines over time, their small form, and the life of a topic.

import { h } from './dom.js'
import { brief, clock, day, moment, span } from './format.js'

const FONT = 'Inter, system-ui, sans-serif'

function surface(canvas) {
  const ratio = devicePixelRatio, { clientWidth: width, clientHeight: height } = canvas
  const [wide, high] = [width, height].map(length => Math.round(length * ratio))
  if (canvas.width !== wide || canvas.height !== high) Object.assign(canvas, { width: wide, height: high })
  const pen = canvas.getContext('2d'), colours = {}
  pen.reset()
  pen.scale(ratio, ratio)
  Object.assign(pen, { font: `12px ${FONT}`, textBaseline: 'middle', lineJoin: 'round' })
  // A canvas does not know light-dark(), but an element does.
  const colour = name => colours[name] ??= (canvas.style.color = `var(--${name})`, getComputedStyle(canvas).color)
  return { pen, width, height, colour }
}

function dot(pen, x, y, radius) {
  pen.beginPath()
  pen.arc(x, y, radius, 0, 7)
  pen.fill()
}

/** The marks of a time axis: round steps, as many as there is room for. */
function marks(fromMs, toMs, width) {
  const steps = [1, 5, 10, 30, 60, 120, 300, 900, 1800, 3600, 10_800, 21_600, 43_200, 86_400, 172_800, 604_800].map(seconds => seconds * 1000)
  const least = (toMs - fromMs) / Math.max(3, width / 90), step = steps.find(step => step >= least) ?? least
  const zone = new Date(toMs).getTimezoneOffset() * 60_000 || 0, found = []
  const text = ms => step >= 86_400_000 ? day(ms, step > 2e9 ? 'numeric' : undefined) : step >= 60_000 ? clock(ms).slice(0, 5) : clock(ms)
  for (let ms = Math.ceil((fromMs - zone) / step) * step + zone; ms < toMs && found.length < 40; ms += step) found.push([ms, text(ms)])
  return found
}

/**
 * Lines over time. Each is named at its end, so no legend is needed.
 * @param {{ name: string, colour: string, isFilled?: boolean, of: (sample: object) => ?number }[]} lines
 */
export function plot(label, samples, lines, { fromMs, toMs, stepMs }) {
  const paint = canvas => {
    const { pen, width, height, colour } = surface(canvas), left = 38, right = width - 84, bottom = height - 22
    const most = samples.reduce((most, sample) => Math.max(most, ...lines.map(line => line.of(sample) ?? 0)), 0) || 1
    const power = 10 ** Math.floor(Math.log10(most / 3)), step = [1, 2, 5, 10].find(step => step * power >= most / 3) * power
    const top = Math.ceil(most / step) * step
    const x = ms => left + Math.max(0, ms - fromMs) / (toMs - fromMs) * (right - left), y = value => bottom - value / top * (bottom - 10)
    pen.textAlign = 'right'
    for (let value = 0; value < top + step / 2; value += step) {
      pen.fillStyle = colour('faint'); pen.fillRect(left, Math.round(y(value)), right - left, 1)
      pen.fillStyle = colour('soft'); pen.fillText(brief(value), left - 8, y(value))
    }
    pen.textAlign = 'center'
    for (const [ms, text] of marks(fromMs, toMs, right - left)) pen.fillText(text, x(ms), height - 8)
    const pointed = canvas.pointer > left && canvas.pointer < right && samples.length > 0
      && samples.reduce((one, other) => Math.abs(x(other.time_ms) - canvas.pointer) < Math.abs(x(one.time_ms) - canvas.pointer) ? other : one)
    const named = pointed || samples.at(-1)
    if (pointed) {
      pen.fillRect(x(pointed.time_ms), 14, 1, bottom - 14)
      pen.fillText(toMs - fromMs > 86_400_000 ? moment(pointed.time_ms) : clock(pointed.time_ms), x(pointed.time_ms), 6)
    }
    for (const line of lines) {
      // A line breaks where there is no value, or the node did not run. Earlier runs have left only minutes.
      const runs = []
      samples.forEach((sample, at) => {
        const before = samples[at - 1], value = line.of(sample)
        if (value == null) return
        if (!before || line.of(before) == null || sample.time_ms - before.time_ms > Math.max(3 * stepMs, 65_000)) runs.push([])
        runs.at(-1).push([x(sample.time_ms), y(value)])
      })
      pen.strokeStyle = pen.fillStyle = colour(line.colour); pen.lineWidth = 1.75
      for (const run of runs) {
        if (run.length === 1) dot(pen, ...run[0], 1.5)
        pen.beginPath(); run.forEach(point => pen.lineTo(...point)); pen.stroke()
        if (!line.isFilled) continue
        pen.lineTo(run.at(-1)[0], bottom); pen.lineTo(run[0][0], bottom); pen.globalAlpha = .11; pen.fill(); pen.globalAlpha = 1
      }
    }
    const ends = lines.map(line => ({ line, value: named && line.of(named) })).sort((one, other) => (one.value ?? 0) - (other.value ?? 0))
    let below = Infinity
    pen.textAlign = 'left'
    for (const { line, value } of ends) {
      const at = below = Math.min(y(value ?? 0), below - 16), text = value == null ? '–' : brief(value)
      pen.fillStyle = colour(line.colour); pen.font = `600 12.5px ${FONT}`
      if (value != null) dot(pen, x(named.time_ms), y(value), 3)
      pen.fillText(text, right + 10, Math.max(at, 7))
      const wide = pen.measureText(text).width
      pen.fillStyle = colour('soft'); pen.font = `12px ${FONT}`; pen.fillText(line.name, right + 14 + wide, Math.max(at, 7))
    }
  }
  const point = ({ target, offsetX, type }) => { target.pointer = type === 'pointermove' ? offsetX : null; paint(target) }
  const newest = samples.at(-1), said = newest ? lines.map(line => `${line.name} ${brief(line.of(newest) ?? 0)}`).join(', ') : 'no figures yet'
  return h('canvas', { role: 'img', 'aria-label': `${label}: ${said}`, paint, onpointermove: point, onpointerleave: point })
}

/** @param {[number, number][]} points times and lags */
export function spark(points, colour, label) {
  const paint = canvas => {
    const { pen, width, height, colour: resolved } = surface(canvas)
    if (!points.length) return
    const most = Math.max(10_000, ...points.map(([, value]) => value)), [from] = points[0], long = points.at(-1)[0] - from || 1
    pen.beginPath(); pen.moveTo(0, height - 2 - points[0][1] / most * (height - 4))
    points.forEach(([ms, value]) => pen.lineTo((ms - from) / long * width, height - 2 - value / most * (height - 4)))
    pen.strokeStyle = resolved(colour); pen.lineWidth = 1.5; pen.stroke()
  }
  return h('canvas', { role: 'img', 'aria-label': label, paint })
}

/** The records of a topic over its whole life, in their temperatures. `choose` gets a moment, or null for the present. */
export function life({ from_ms: fromMs, to_ms: toMs, bars }, atMs, choose) {
  const long = toMs - fromMs
  const paint = canvas => {
    const { pen, width, height, colour } = surface(canvas), bottom = height - 20, wide = width / bars.length
    const most = Math.max(...bars.map(bar => bar.records)), chosen = canvas.dragged ?? atMs
    const here = chosen == null ? width : Math.max(0, Math.min(1, (chosen - fromMs) / long)) * width
    pen.fillStyle = colour('rule'); pen.fillRect(0, bottom, width, 1)
    bars.forEach(({ records, home }, at) => {
      if (!(records > 0)) return
      const high = Math.max(2, records / most * (bottom - 6))
      pen.fillStyle = colour(home); pen.globalAlpha = at * wide <= here ? 1 : .4
      pen.fillRect(at * wide, bottom - high, Math.max(1, wide - 1), high)
    })
    pen.globalAlpha = 1; pen.fillStyle = colour('soft'); pen.textAlign = 'center'
    for (const [ms, text] of marks(fromMs, toMs, width)) pen.fillText(text, Math.max(28, Math.min(width - 28, (ms - fromMs) / long * width)), height - 8)
    if (chosen == null) return
    pen.fillStyle = colour('ink'); pen.fillRect(here - 1, 4, 2, bottom - 2); dot(pen, here, 5, 5)
    if (canvas.dragged == null) return
    pen.textAlign = here > width / 2 ? 'right' : 'left'; pen.fillText(moment(chosen), here + (here > width / 2 ? -10 : 10), 7)
  }
  const drag = ({ target, offsetX, type, pointerId }) => {
    if (type === 'pointerdown') target.setPointerCapture(pointerId)
    else if (target.dragged == null) return
    const ms = Math.round(fromMs + Math.max(0, Math.min(1, offsetX / target.clientWidth)) * long)
    target.dragged = type === 'pointerup' ? null : ms
    if (type === 'pointerup') choose(ms)
    else paint(target)
  }
  const onkeydown = event => {
    const to = { ArrowLeft: -1, ArrowRight: 1, PageDown: -10, PageUp: 10, Home: -Infinity, End: Infinity }[event.key]
    if (!to) return
    event.preventDefault()
    const ms = Math.round(Math.max(fromMs, (atMs ?? toMs) + to * long / 100))
    choose(ms < toMs ? ms : null)
  }
  return h('canvas', {
    style: { '--h': '86px' }, role: 'slider', tabindex: 0, 'aria-label': `A moment in the last ${span(long)}`,
    'aria-valuemin': fromMs, 'aria-valuemax': toMs, 'aria-valuenow': atMs ?? toMs, 'aria-valuetext': atMs == null ? 'now' : moment(atMs),
    paint, onkeydown, onpointerdown: drag, onpointermove: drag, onpointerup: drag, onpointerleave: ({ target }) => { target.dragged = null },
  })
}
