// Durations and sizes as people type them. As on the command line, only units with an `i` are powers of 1024.

const MILLISECONDS = { ms: 1, s: 1e3, m: 6e4, min: 6e4, h: 36e5, d: 864e5, day: 864e5, days: 864e5, w: 6048e5 }
const BYTES = { b: 1, kib: 2 ** 10, mib: 2 ** 20, gib: 2 ** 30, tib: 2 ** 40, kb: 1e3, mb: 1e6, gb: 1e9, tb: 1e12 }

/** @type {(text: string, units: Record<string, number>) => ?string} A plain integer stays text, since it may exceed 2^53. */
function parse(text, units) {
  const trimmed = text.trim().toLowerCase()
  if (/^-?\d+$/.test(trimmed)) return trimmed
  const [, number, unit] = trimmed.match(/^(\d+(?:\.\d+)?)\s*([a-z]+)$/) ?? []
  const value = Object.hasOwn(units, unit) && Math.round(number * units[unit])
  return Number.isSafeInteger(value) ? String(value) : null
}

/** @type {(text: string) => ?string} The milliseconds of `7d` or `604800000`. */
export const parseDuration = text => parse(text, MILLISECONDS)

/** @type {(text: string) => ?string} The bytes of `1.5GiB` or `4096`. */
export const parseSize = text => parse(text, BYTES)
