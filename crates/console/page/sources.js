// What the server says. A page names what it needs each time it is drawn; what no page has named is stopped, and so is all in a hidden tab.

/** @typedef {{ data?: any, error?: string, signal: AbortSignal }} Source */

const RETRY_MS = 1000
/** A stream that sends nothing for this long has lost its server. */
const SILENCE_MS = 6000

export const server = {
  /** When it last answered, if it does not now. */
  lostAt: null,
  /** Why it wants a token. */
  refusal: null,
  /** The command that runs it, which the commands on the page must fit. */
  program: 'lsfs',
  /** Is called when there is something new to draw. */
  onchange: () => {},
}

let clock = { serverMs: Date.now(), at: performance.now() }
const setClock = serverMs => { clock = { serverMs, at: performance.now() } }
/** The time of the server: that of the browser may be wrong. */
export const now = () => clock.serverMs + performance.now() - clock.at

/** `url(['topics', name], { skip })`. Parameters without a value are left out. */
export function url(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null && value !== ''))
  return `/v1/${path.map(encodeURIComponent).join('/')}${query.size ? '?' : ''}${query}`
}

class Refused extends Error {
  constructor(status, message) { super(message); this.status = status }
}

async function ask(address, options) {
  const answer = await fetch(address, { cache: 'no-store', ...options })
  if (answer.ok) return answer
  const text = await answer.text()
  let said = text
  try { const { error, message } = JSON.parse(text); said = error ?? message } catch { /* It is a sentence already. */ }
  if (answer.status === 401) Object.assign(server, { refusal: said, lostAt: null })
  throw new Refused(answer.status, said || `the server responded with ${answer.status}`)
}

export const get = async (address, signal) => (await ask(address, { signal })).json()

/** Counts this page's changes. Each wakes the sources that wait for their next poll. */
const changes = { count: 0, waiting: new Set() }

export async function change(method, address, body) {
  // The browser would resolve the dots, and so change something else.
  if (/\/\.\.?([/?]|$)/.test(address)) throw new RangeError('the names . and .. can be changed only from the command line')
  const answer = await ask(address, { method, headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) })
  changes.count++
  for (const wake of changes.waiting) wake()
  return answer.json().catch(() => null)
}

/** Ends early when this page changes something. */
const sleep = (ms, signal) => new Promise(wake => {
  const end = () => { clearTimeout(timer); signal.removeEventListener('abort', end); changes.waiting.delete(end); wake() }
  const timer = setTimeout(end, ms)
  changes.waiting.add(end)
  signal.addEventListener('abort', end)
})

const running = new Map()
let named = new Set(), scope = ''

/**
 * Runs `work` for as long as pages name it, and again after a failure that may pass.
 * @param {string} name what it is for. With another `key` it begins again; its data stays meanwhile if the path is the same
 * @param {(source: Source, publish: (data: any) => void) => Promise<void>} work
 * @returns {Source}
 */
export function use(name, key, work) {
  const slot = `${scope} ${name}`
  named.add(slot)
  const old = running.get(slot)
  if (old?.key === key && (!old.signal.aborted || document.hidden)) return old
  old?.stop.abort()
  const stop = new AbortController(), { signal } = stop
  const source = { key, stop, signal, data: old?.key.split('?')[0] === key.split('?')[0] ? old.data : undefined }
  const publish = data => { if (!signal.aborted) { Object.assign(source, { data, error: undefined }); server.onchange() } }
  running.set(slot, source)
  if (document.hidden) stop.abort()
  queueMicrotask(async () => {
    while (!signal.aborted) {
      try {
        return await work(source, publish)
      } catch (error) {
        if (signal.aborted) return
        // That the server is away is said once, for all.
        if (error instanceof Refused) source.error = error.message
        server.onchange()
        if ([400, 401, 403, 422].includes(error.status)) return
        await sleep(error.status ? 3 * RETRY_MS : RETRY_MS, signal)
      }
    }
  })
  return source
}

/** Calls `draw`, and stops what it has not named. */
export function drawing(draw) {
  named = new Set()
  const drawn = draw()
  for (const [slot, source] of running) if (!named.has(slot)) { source.stop.abort(); running.delete(slot) }
  return drawn
}

/** Calls `draw` for a page. It gets no data that another page has asked for under the same name. */
export function within(page, draw) {
  scope = page
  try { return draw() } finally { scope = '' }
}

export const stopAll = () => running.forEach(source => source.stop.abort())

/** An answer, asked for again after `everyMs`. One that takes long is asked for more rarely. */
export const polled = (slot, address, everyMs = Infinity) => use(slot, address, async ({ signal }, publish) => {
  while (!signal.aborted) {
    const begun = performance.now(), { count } = changes
    publish(await get(address, signal))
    if (everyMs === Infinity) return
    if (count === changes.count) await sleep(Math.max(everyMs, Math.min(10_000, 5 * (performance.now() - begun))), signal)
  }
})

/** Hands over the events of a stream until it fails. */
export async function follow(address, signal, take) {
  // AbortSignal.any would keep each try in memory for as long as the page is open.
  const stop = new AbortController(), end = () => stop.abort()
  let timer = setTimeout(end, SILENCE_MS), rest = ''
  signal.addEventListener('abort', end)
  try {
    const reader = (await ask(address, { signal: stop.signal })).body.pipeThrough(new TextDecoderStream()).getReader()
    for (let part; !(part = await reader.read()).done;) {
      clearTimeout(timer)
      timer = setTimeout(end, SILENCE_MS)
      const events = (rest + part.value).split('\n\n')
      rest = events.pop()
      for (const event of events.map(text => JSON.parse(text.slice('data: '.length)))) {
        if (event.error) throw new Refused(event.status ?? 503, event.error)
        take(event)
      }
    }
    throw new Error('the stream has ended')
  } finally {
    clearTimeout(timer)
    signal.removeEventListener('abort', end)
    end()
  }
}

/** The same as `use`, for the one source by which the page knows whether the server is there. `work` hands over events with a `time_ms`. */
export const heartbeat = (key, work) => use('heartbeat', key, async (source, publish) => {
  try {
    await work(source.signal, event => { setClock(event.time_ms); server.lostAt = null; publish(event) })
  } catch (error) {
    if (!source.signal.aborted && !(error.status < 500)) server.lostAt ??= source.data?.time_ms ?? now()
    throw error
  }
})

export async function repeat(address, signal, take) {
  while (!signal.aborted) {
    take(await get(address, AbortSignal.timeout(SILENCE_MS)))
    await sleep(2 * RETRY_MS, signal)
  }
}
