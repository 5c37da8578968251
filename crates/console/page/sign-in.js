// Signing in and out. The server keeps a session or a token in a cookie that scripts cannot read.

import { h } from './dom.js'
import { note, problem, sentence, sheet } from './frame.js'
import { server } from './sources.js'

/** Why the last attempt with a password has failed, and whether one is being checked. */
const attempt = { error: null, isPending: false }

/** @type {() => Promise<void>} */
export async function signOut() {
  await fetch('/console/token', { method: 'DELETE' })
  location.reload()
}

/** @type {(event: SubmitEvent) => Promise<void>} */
async function submitToken(event) {
  event.preventDefault()
  const token = event.target.elements.token.value.trim().replace(/[^ -~]/g, '?')
  await fetch('/console/token', { method: 'PUT', headers: { authorization: `Bearer ${token}` } })
  location.reload()
}

/** @type {(user: string, password: string) => Promise<void>} */
async function createSession(user, password) {
  if (user.includes(':')) throw new Error('a user whose name has a colon must sign in with a token')
  const credentials = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))
  const answer = await fetch('/console/session', { method: 'POST', headers: { authorization: `Basic ${credentials}`, 'content-type': 'application/json' } })
  // `seekfs serve` has no users.
  if (answer.status === 405) throw new Error('this server accepts only tokens')
  if (!answer.ok) throw new Error((await answer.json().catch(() => null))?.error ?? `the server responded with ${answer.status}`)
}

/** @type {(event: SubmitEvent) => Promise<void>} */
async function submitPassword(event) {
  event.preventDefault()
  if (attempt.isPending) return
  const { user, password } = event.target.elements
  Object.assign(attempt, { error: null, isPending: true })
  server.onchange()
  try {
    await createSession(user.value.trim(), password.value)
    location.reload()
  } catch (error) {
    Object.assign(attempt, { error: error.message, isPending: false })
    password.value = ''
    password.focus()
    server.onchange()
  }
}

/** @type {() => import('./frame.js').Page} */
export const signIn = () => ({
  title: 'Sign in',
  detail: server.refusal && sentence(server.refusal),
  find: false,
  sheets: [
    sheet(6, 'With a password', h('form', { onsubmit: submitPassword },
      h('label', 'User', h('input', { name: 'user', required: true, autofocus: true, autocomplete: 'username', autocapitalize: 'off', spellcheck: 'false' })),
      h('label', 'Password', h('input', { name: 'password', type: 'password', required: true, maxlength: 1024, autocomplete: 'current-password' })),
      h('div', problem(attempt.error), !isSecureContext && note('This connection has no TLS, so the password would be sent unencrypted.')),
      h('div.tools', h('button.primary', attempt.isPending ? 'Signing in…' : 'Sign in')))),
    sheet(6, 'With a token', h('form', { onsubmit: submitToken },
      h('label', 'Token or JWT', h('input', { name: 'token', type: 'password', required: true, autocomplete: 'off' })),
      h('div.tools', h('button', 'Sign in with the token'), h('button', { type: 'button', onclick: signOut }, 'Continue anonymously')))),
  ],
})
