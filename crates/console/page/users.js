// Users, with their passwords and tokens.

import { aclLine } from './acls.js'
import { h } from './dom.js'
import { action, checkbox, consequences, dropdown, field, fieldRow, firstFew, isSettled, openForm, preview } from './form.js'
import { moment, plural, visible } from './format.js'
import { command, copyButton, from, inform, link, note, pagedTable, problem, say, searching, sentence, sheet } from './frame.js'
import { change, get, now, polled, url } from './sources.js'

const KINDS = [['password', 'Password'], ['token', 'Token']]
const LIFETIMES = [['', 'Never'], ...[1, 7, 30, 90, 365].map(days => [String(days * 864e5), `In ${plural(days, 'day')}`])]

/**
 * @typedef {{ kind: 'password' | 'token', expires_ms: ?number }} Secret
 * @typedef {{ name: string, secrets: Secret[] }} User
 * @typedef {import('./form.js').Values} Values
 */

/** @type {(secrets: Secret[]) => string} */
function counted(secrets) {
  const tokens = secrets.filter(({ kind }) => kind === 'token').length
  return [tokens < secrets.length && 'a password', tokens > 0 && plural(tokens, 'token')].filter(Boolean).join(' and ')
}

/** @type {(secrets: Secret[]) => string} */
function nextExpiry(secrets) {
  const first = Math.min(...secrets.map(secret => secret.expires_ms ?? Infinity))
  return first === Infinity ? 'never' : `${moment(first)}${first < now() ? ' (expired)' : ''}`
}

/** @type {(values: Values) => any[]} */
function secretFields(values) {
  const password = { type: 'password', required: true, autocomplete: 'new-password' }
  return [
    fieldRow('kind', dropdown(values, 'kind', 'Credential', KINDS), dropdown(values, 'lifetime', 'Expires', LIFETIMES)),
    // Hidden, not removed: a password field that is created again would be empty.
    h('fieldset.fields', { key: 'password', hidden: values.kind !== 'password', disabled: values.kind !== 'password' },
      field(values, 'password', 'Password', password), field(values, 'repeated', 'Repeat the password', password)),
    values.kind === 'token' && note('The server generates the token, and shows it once.'),
  ]
}

/** @type {(name: string, values: Values, done: string) => Promise<void>} */
async function addSecret(name, values, done) {
  const hasPassword = values.kind === 'password'
  if (hasPassword && values.password !== values.repeated) throw new RangeError('the two passwords differ')
  const { token, warning } = await change('POST', url(['users']),
    { name, password: hasPassword ? values.password : null, valid_for_ms: +values.lifetime || null, replace: Boolean(values.replaces) })
  if (!token && !warning) return say(done)
  // The form must close first, or it would take the focus back.
  setTimeout(() => inform(done.replace(/\.$/, ''), [
    token && [h('p', 'Copy the token now. It cannot be shown again.'), h('pre.secret', { tabindex: 0, 'aria-label': 'Token' }, token)],
    warning && consequences('Inherited rights:', [sentence(visible(warning))]),
  ], token && copyButton('Copy token', token)))
}

/** @type {(users: User[]) => void} */
function createUser(users) {
  const values = { name: '', kind: 'password' }, taken = 'this user exists already'
  // The same request would replace the password of an existing user.
  const isTaken = known => known.some(user => user.name === values.name.trim())
  openForm({
    title: 'Create a user', label: 'Create', values,
    draw() {
      const exists = isTaken(users)
      return {
        content: [field(values, 'name', 'Name', { required: true }), secretFields(values)],
        summary: exists && problem(taken),
        isReady: !exists,
      }
    },
    async submit() {
      // The page's list is as old as the dialog, and may not have been loaded then.
      if (isTaken((await get(url(['users']))).users)) throw new RangeError(taken)
      await addSecret(values.name.trim(), values, `Created the user ${visible(values.name.trim())}.`)
    },
  })
}

/** @type {(user: User, isSelf: boolean) => void} */
function changeCredentials({ name, secrets }, isSelf) {
  const values = { kind: secrets.some(({ kind }) => kind === 'password') ? 'password' : 'token' }
  openForm({
    title: `New credential for ${visible(name)}`, label: 'Save', values,
    draw() {
      const revoked = secrets.filter(({ kind }) => values.replaces || kind === 'password' && values.kind === 'password')
      return {
        content: [secretFields(values), checkbox(values, 'replaces', 'Revoke all other credentials of this user')],
        summary: revoked.length > 0 && consequences(`This revokes ${counted(revoked)}:`,
          ['Clients and console sessions that use them lose access at once.', isSelf && 'This is your own user, so you may have to sign in again.']),
        isDestructive: revoked.length > 0,
      }
    },
    submit: () => addSecret(name, values, `${visible(name)} has a new ${values.kind}.`),
  })
}

/** @type {(user: User) => void} */
function deleteUser({ name, secrets }) {
  openForm({
    title: `Delete the user ${visible(name)}?`, label: 'Delete',
    draw(load) {
      const acls = load('acls', '', async signal => (await get(url(['acls']), signal)).rules.filter(acl => acl.principal === name))
      return {
        content: preview(acls, kept => consequences(`This revokes ${counted(secrets)}:`, [
          'Clients and console sessions of this user lose access at once.',
          kept.length > 0 && `Its ${plural(kept.length, 'ACL')} will stay, and apply to a later user or certificate with this name: ${firstFew(kept.map(aclLine))}.`,
        ])),
        isReady: isSettled(acls),
        isDestructive: true,
      }
    },
    async submit() {
      await change('DELETE', url(['users', name]))
      say(`Deleted the user ${visible(name)}.`)
    },
  })
}

/** @type {(view: import('./frame.js').View) => import('./frame.js').Page} */
export function users({ parts }) {
  const found = polled('users', url(['users']), 5000), all = found.data?.users
  const row = user => {
    const name = visible(user.name)
    return [user.name, h('a', { href: link(['acls'], { search: user.name }), title: `The ACLs of ${name}` }, name), counted(user.secrets), nextExpiry(user.secrets),
      [action('Credentials', () => changeCredentials(user, user.name === parts.user), `of ${name}`), action('Delete', () => deleteUser(user), name)]]
  }
  const columns = [['user', 'wrap'], ['credentials', 'more'], ['next expiry', 'more'], ['actions', 'buttons']]
  return {
    title: all ? plural(all.length, 'user') : 'Users',
    detail: 'Users sign in with a password or a token. Their ACLs decide what they may do.',
    find: searching('Find a user'),
    tools: action('Create user', () => createUser(all ?? [])),
    sheets: [sheet(12, 'Users', from(found, () => pagedTable(columns, all, user => user.name, row, 'There are no users.')))],
    command: command('proglog', 'user', 'list'),
  }
}
