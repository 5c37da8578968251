// Numbers and times, as people read them.

const two = number => String(number).padStart(2, '0')

/** 1 204 118 */
export const spaced = number => Math.round(number).toLocaleString('en').replaceAll(',', '\u202f')

/** Three digits at most: 0.62, 41.2, 312 */
export const brief = number => String(+number.toFixed(number < 9.995 ? 2 : number < 99.95 ? 1 : 0))

const scaled = (number, step, units) => {
  const at = Math.max(0, Math.min(units.length - 1, Math.floor(Math.log(number * 1.0005) / Math.log(step))))
  return `${brief(number / step ** at)}${units[at] && '\u00a0'}${units[at]}`
}
export const size = bytes => scaled(bytes, 1024, ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'])
export const count = number => scaled(number, 1000, ['', 'k', 'M', 'G', 'T'])
export const plural = (number, what, many = `${what}s`) => `${number < 100_000 ? spaced(number) : count(number)} ${number === 1 ? what : many}`

/** 0.2 s, 9 min, 12 days */
export function span(ms) {
  const seconds = Math.max(0, ms) / 1000
  if (seconds < 120) return `${seconds < 10 ? +seconds.toFixed(1) : Math.round(seconds)}\u00a0s`
  if (seconds < 7200) return `${Math.floor(seconds / 60)}\u00a0min`
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)}\u00a0h` : `${Math.floor(seconds / 86_400 + .01)}\u00a0days`
}

// Producers choose timestamps, also ones that no calendar has.
const dated = (ms, show) => Math.abs(ms) < 2.5e14 ? show(new Date(ms)) : String(ms)
export const clock = ms => dated(ms, date => `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`)
export const exactClock = ms => dated(ms, date => `${clock(ms)}.${String(date.getMilliseconds()).padStart(3, '0')}`)
export const day = (ms, year) => dated(ms, date => date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short', year }))
export const moment = ms => `${day(ms, 'numeric')}, ${clock(ms)}`
export const iso = ms => dated(ms, date => date.toISOString())
/** As a field for date and time wants it. */
export const local = ms => dated(ms, date => iso(ms - date.getTimezoneOffset() * 60_000).slice(0, 19))

/** Shows the characters that would be invisible, or turn text around. */
export const visible = text => text.replace(/[\0-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]/g,
  letter => letter < ' ' ? String.fromCharCode(0x2400 + letter.charCodeAt(0)) : '\ufffd')

/** A word as a shell takes it. */
export const quoted = word => /^[\w./:=@%+,-]+$/.test(word) ? word : `'${visible(String(word)).replaceAll("'", "'\\''")}'`
