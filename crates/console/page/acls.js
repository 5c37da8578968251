// ACLs: which principal is allowed or denied which operation on which resource.

import { h } from './dom.js'
import { action, checkbox, consequences, dropdown, field, fieldRow, openForm } from './form.js'
import { plural, visible } from './format.js'
import { command, from, pagedTable, say, searching, sheet } from './frame.js'
import { change, polled, url } from './sources.js'

const CONFIGS = ['describe-configs', 'alter-configs']
/** By the prefix of a resource: its name for people, and its operations. */
const RESOURCES = {
  'topic:': ['Topic', ['produce', 'consume', 'describe', 'create', 'alter', 'delete', ...CONFIGS, 'admin']],
  'group:': ['Consumer group', ['consume', 'describe', 'delete', ...CONFIGS, 'admin']],
  'subject:': ['Schema subject', ['produce', 'consume', 'describe', 'alter', 'delete', 'admin']],
  'transaction:': ['Transactional id', ['produce', 'describe', 'admin']],
  'namespace:': ['File namespace', ['consume', 'admin']],
  cluster: ['Cluster', ['describe', 'create', 'alter', ...CONFIGS, 'admin']],
  '*': ['All topics, groups and namespaces, and the cluster', ['produce', 'consume', 'describe', 'create', 'alter', 'delete', 'admin']],
}

/** @typedef {{ principal: string, resource: string, action: string, deny?: boolean, is_of_file?: boolean }} Acl */

/** @type {(acl: Acl) => string} */
export const aclLine = ({ resource, action: operation, deny }) => visible(`${deny ? 'deny' : 'allow'} ${operation} on ${resource}`)

/** @type {(values: import('./form.js').Values) => Acl[]} One for each chosen operation. */
function aclsOf(values) {
  const { kind, effect } = values, [principal, name, host] = [values.principal, values.name, values.host].map(text => text.trim())
  const resource = kind.endsWith(':') ? kind + name : kind
  return RESOURCES[kind][1].filter(operation => values[operation])
    .map(operation => ({ principal, resource, action: host ? `${operation}@${host}` : operation, deny: effect === 'deny' }))
}

/** @type {(isFirst: boolean, caller: ?string) => void} */
function createAcls(isFirst, caller) {
  const values = { principal: '', effect: 'allow', kind: 'topic:', name: '', host: '', keepsAdmin: true }
  // The server refuses a change that would lock its caller out.
  const own = () => isFirst && caller && values.keepsAdmin ? [{ principal: caller, resource: '*', action: 'admin' }] : []
  const firstAcl = () => [
    consequences('This is the first ACL:', [
      'From now on, whatever no ACL allows is denied, also to clients that are connected.',
      !caller && 'You are not signed in. Create a user and sign in first, so that you can stay an admin.',
    ]),
    caller && checkbox(values, 'keepsAdmin', `Also allow ${visible(caller)} everything, so that you stay an admin`),
  ]
  openForm({
    title: 'Create ACLs', label: 'Create', values,
    draw: () => ({
      content: [
        fieldRow('who',
          field(values, 'principal', 'Principal', { required: true, hint: 'A user, a certificate’s subject, anonymous, or * for all who have signed in.' }),
          dropdown(values, 'effect', 'Effect', [['allow', 'Allow'], ['deny', 'Deny']], 'A deny overrides every allow.')),
        fieldRow('what',
          dropdown(values, 'kind', 'Resource type', Object.entries(RESOURCES).map(([kind, [name]]) => [kind, name])),
          values.kind.endsWith(':') && field(values, 'name', 'Resource name', { required: true, hint: 'A name, a prefix such as orders-*, or * for all.' })),
        h('fieldset.checks', { key: values.kind }, h('legend', 'Operations'), RESOURCES[values.kind][1].map(operation => checkbox(values, operation, operation))),
        field(values, 'host', 'Client IP address', { placeholder: 'any' }),
      ],
      summary: isFirst && firstAcl(),
      isReady: aclsOf(values).length > 0,
    }),
    async submit() {
      await change('PATCH', url(['acls']), { add: [...aclsOf(values), ...own()] })
      say(`Created the ACLs of ${visible(values.principal)}.`)
    },
  })
}

/** @type {(acl: Acl, isLast: boolean) => void} */
function deleteAcl(acl, isLast) {
  const { principal, resource, action: operation, deny } = acl
  const effect = deny ? `${principal} is no longer denied ${operation} on ${resource}, so an allow may apply again.`
    : `${principal} loses ${operation} on ${resource}, unless another ACL allows it.`
  openForm({
    title: 'Delete this ACL?', label: 'Delete',
    draw: () => ({
      content: consequences('This takes effect at once:', [isLast ? 'This is the last ACL. Without one, every client that can connect may do everything.' : visible(effect)]),
      isDestructive: true,
    }),
    async submit() {
      await change('PATCH', url(['acls']), { remove: [acl] })
      say(`Deleted the ACL of ${visible(principal)}.`)
    },
  })
}

/** @type {(view: import('./frame.js').View) => import('./frame.js').Page} */
export function acls({ parts }) {
  const found = polled('acls', url(['acls']), 5000), all = found.data?.rules
  const textOf = acl => `${visible(acl.principal)}: ${aclLine(acl)}`
  const row = acl => [textOf(acl), visible(acl.principal), visible(acl.resource),
    [acl.deny ? h('strong', 'deny') : h('span.soft', 'allow'), ' ', acl.action, h('div.narrow', visible(acl.resource))],
    acl.is_of_file ? h('span.soft', 'policy file') : action('Delete', () => deleteAcl(acl, all.length === 1), textOf(acl))]
  const columns = [['principal', 'wrap'], ['resource', 'wrap more'], ['operation', 'wrap'], ['actions', 'buttons']]
  return {
    title: all ? plural(all.length, 'ACL') : 'ACLs',
    detail: all?.length === 0 ? 'Without any ACL, every client that can connect may do everything.' : 'Whatever no ACL allows is denied, and a deny overrides an allow.',
    find: searching('Find an ACL'),
    tools: action('Create ACLs', () => createAcls(all?.length === 0, parts.user)),
    sheets: [sheet(12, 'ACLs', from(found, () => pagedTable(columns, all, textOf, row, 'There are no ACLs.')))],
    command: command('proglog', 'acl', 'list'),
  }
}
