// Nodes and their partitions. The same partition stands at the same place on every node.

import { h } from './dom.js'
import { plural, size, spaced, span } from './format.js'
import { command, confirm, from, link, note, pages, say, searching, sheet, step, table } from './frame.js'
import { change, now, polled, url } from './sources.js'

const PARTITIONS = 300
const STATES = { leader: 'leader', follower: 'in sync', late: 'catching up', missing: 'missing' }

const nameOf = partition => partition.topic ? `${partition.topic}/${partition.partition}` : 'the metadata log'
const idOf = partition => `${partition.topic}/${partition.partition}`

function stateOf(partition, node) {
  const replica = partition.replicas.find(replica => replica.node === node.id)
  if (!replica) return 'none'
  if (replica.role === 'missing' || replica.fault || replica.differs || !node.is_alive) return 'missing'
  return partition.leader === node.id ? 'leader' : ['learner', 'waiting'].includes(replica.role) || partition.out_of_sync.includes(node.id) ? 'late' : 'follower'
}

/** What each node lacked some seconds ago. */
const lacked = new Map()

function timeLeft(node, partitions) {
  const entries = partitions.filter(partition => stateOf(partition, node) === 'late')
    .reduce((sum, partition) => sum + (partition.replicas.find(replica => replica.node === node.id).lag ?? 0), 0)
  const known = (lacked.get(node.id) ?? []).filter(([ms]) => entries > 0 && now() - ms < 10_000)
  if (known.at(-1)?.[1] !== entries) known.push([now(), entries])
  lacked.set(node.id, known)
  const [ms, before] = known[0]
  return entries > 0 && `catching up${before > entries ? `, ${span(entries * (known.at(-1)[0] - ms) / (before - entries))} left` : ''}`
}

/** The map, and what it is made of. With `chosen`, which may be empty, it is large and partitions can be chosen. */
export function nodeMap(page, chosen) {
  const cluster = polled('nodes', url(['cluster']), 700), all = polled('partitions', url(['cluster', 'map'], page), 700)
  const isLarge = chosen != null, nodes = cluster.data?.nodes ?? [], partitions = all.data?.partitions ?? []
  const row = node => {
    const trouble = !node.is_alive ? 'down' : node.is_full && 'disk full', late = timeLeft(node, partitions)
    const states = partitions.map(partition => stateOf(partition, node))
    const said = Object.entries(STATES).map(([state, name]) => `${states.filter(one => one === state).length} ${name}`).join(', ')
    const first = Math.max(states.findIndex(state => state !== 'none'), partitions.findIndex((partition, at) => idOf(partition) === chosen && states[at] !== 'none'))
    const onkeydown = ({ key, target }) => {
      const all = [...target.parentElement.querySelectorAll('button')], next = all[all.indexOf(target) + { ArrowLeft: -1, ArrowRight: 1 }[key]]
      next?.focus()
      next?.click()
    }
    const part = (partition, at) => {
      const title = `${nameOf(partition)}: ${STATES[states[at]] ?? 'no replica'}`, kind = states[at] + (idOf(partition) === chosen ? ' same' : '')
      return isLarge && states[at] !== 'none'
        ? h('button.part', { class: kind, title, 'aria-label': title, tabindex: at === first ? 0 : -1, onkeydown, onclick: () => step({ partition: idOf(partition) }) })
        : h('i.part', { class: kind, title })
    }
    return h('div.node', { key: node.id },
      h('div', h('strong', { class: trouble && 'alarm' }, node.name), h('em', trouble || late || node.is_leaving && 'leaving' || node.rack),
        isLarge && [h('em', node.address), node.is_alive && node.free_bytes != null && h('em', `${size(node.free_bytes)} free`)]),
      h('div.parts', { role: isLarge ? 'group' : 'img', 'aria-label': `${node.name}: ${said}` }, partitions.map(part)))
  }
  const more = !isLarge && all.data?.total > partitions.length && note(h('a', { href: link(['cluster']) }, `All ${plural(all.data.total, 'partition')}`))
  return { nodes, all: all.data, map: from(all, () => [h('div.nodes', { class: isLarge && 'large' }, nodes.map(row)), more]) }
}

function move(partition, node) {
  const words = ['proglog', 'cluster', 'transfer', idOf(partition), node.name]
  confirm(`Transfer the leadership of ${nameOf(partition)} to ${node.name}?`, 'Transfer', () => ({
    content: [h('p', 'Producers of this partition wait for a moment. No record is lost.'), note(h('code', command(words)))],
  }), () => change('POST', url(['cluster', 'transfer']), { topic: partition.topic, partition: partition.partition, node: String(node.id) })
    .then(() => say(`${node.name} will lead ${nameOf(partition)}.`)))
}

function copies(partition, nodes) {
  const row = node => {
    const replica = partition.replicas.find(replica => replica.node === node.id), state = stateOf(partition, node)
    const said = replica.fault ?? (replica.differs ? 'differs from the leader' : STATES[state])
    return [node.id, node.name, h('span', { class: state === 'missing' && 'alarm', title: said }, said), replica.lag == null ? '' : spaced(replica.lag), size(replica.stored_bytes),
      state === 'follower' && partition.topic !== '' && h('button', { onclick: () => move(partition, node) }, 'Make leader')]
  }
  return sheet(12, [`Replicas of ${nameOf(partition)}`, partition.leader == null ? 'no leader' : `term ${partition.term}`],
    table(['node', 'state', ['lag in entries', 'n more'], ['on disk', 'n more'], ['', 'n']], nodes.filter(node => stateOf(partition, node) !== 'none').map(row)))
}

/** @param {import('./frame.js').View} view */
export function cluster({ query: { search, skip, partition = '' }, live }) {
  const { nodes, all, map } = nodeMap({ search, skip, limit: PARTITIONS }, partition)
  const chosen = all?.partitions.find(one => idOf(one) === partition), away = nodes.filter(node => !node.is_alive).map(node => node.name)
  const spare = all && (all.may_fail ? `${plural(all.may_fail, 'node')} may fail` : 'no node may fail')
  const legend = h('span.legend', Object.entries(STATES).map(([state, name]) => [h('i.part', { class: state }), name]))
  return {
    title: !all || !nodes.length ? 'Cluster' : away.length ? `${away.join(' and ')} ${away.length > 1 ? 'are' : 'is'} down`
      : nodes.length === 1 ? 'The cluster has one node' : `All ${nodes.length} nodes are up, and ${spare}`,
    isAlarm: away.length > 0,
    detail: [live?.status.detail, away.length > 0 && all && ` Now ${spare}.`],
    find: searching('Find partitions by topic'),
    sheets: [
      sheet(12, ['Partitions on each node', legend], map, all && pages(all.total, PARTITIONS), !chosen && note('Choose a partition to see its replicas, or to transfer its leadership.')),
      chosen && copies(chosen, nodes),
    ],
    command: command('proglog', 'cluster', 'status'),
  }
}
