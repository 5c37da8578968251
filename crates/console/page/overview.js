// Whether all is well, what arrives, where it lies, and who lags.

import { nodeMap } from './cluster.js'
import { lagTable } from './consumers.js'
import { h } from './dom.js'
import { reading } from './files.js'
import { count, plural, size, visible } from './format.js'
import { command, from, go, link, liveButton, motion, note, pause, reaching, select, sheet } from './frame.js'
import { plot } from './plot.js'
import { polled, url } from './sources.js'
import { bytesOf, keys, legend, segments } from './strips.js'

const SPANS = [[300, '5 minutes'], [900, '15 minutes'], [3600, 'hour'], [21_600, '6 hours'], [86_400, 'day'], [604_800, 'week'], [2_592_000, '30 days']]
const TOPICS = 8, GROUPS = 6, PARTITIONS = 48

let paused = null

function charts({ query, live }) {
  const seconds = SPANS.find(([seconds]) => seconds === +query.span)?.[0] ?? 300
  const history = polled('history', url(['history'], { seconds }), 15_000)
  const known = history.data?.samples ?? [], stepMs = history.data?.step_ms ?? 1000
  // Between two answers, the seconds come with the events.
  if (stepMs === 1000 && live?.sample?.time_ms > (known.at(-1)?.time_ms ?? 0)) known.push(live.sample)
  paused = motion.isPaused ? paused ?? [...known] : null
  const toMs = (paused ?? known).at(-1)?.time_ms ?? 0, time = { fromMs: toMs - seconds * 1000, toMs, stepMs }
  const samples = (paused ?? known).filter(sample => sample.time_ms >= time.fromMs)
  const most = Math.max(1, ...samples.flatMap(sample => [sample.produced_bytes, sample.consumed_bytes]))
  const power = Math.min(3, Math.floor(Math.log2(most) / 10)), unit = `${['B', 'KiB', 'MiB', 'GiB'][power]}/s`
  return [
    sheet(8, ['Throughput', `${count(samples.at(-1)?.produced_records ?? 0)} records/s in`, unit], from(history, () => plot(`Throughput in ${unit}`, samples, [
      { name: 'out', colour: 'ink', of: sample => sample.consumed_bytes / 1024 ** power },
      { name: 'in', colour: 'writing', isFilled: true, of: sample => sample.produced_bytes / 1024 ** power },
    ], time))),
    sheet(4, ['Commit latency', 'ms'], from(history, () => plot('Commit latency in milliseconds', samples, [
      { name: 'p99', colour: 'ink', isFilled: true, of: sample => sample.commit_p99_ms || null },
      { name: 'p50', colour: 'soft', of: sample => sample.commit_p50_ms || null },
    ], time))),
  ]
}

/** What is not well, each with the command that tells more. */
export const findings = status => status?.findings.length > 0 && sheet(12, 'Findings', h('ul.findings', status.findings.map(finding =>
  h('li', h('span', { class: finding.is_alarm && 'alarm' }, visible(finding.text)), h('code', reaching(finding.command))))))

/** The topics to show: if not all fit, half of the rows are for the busiest ones, and the rest for the largest. */
function leading() {
  const first = polled('storage', url(['storage'], { limit: TOPICS }), 3000), total = first.data?.total
  if (!(total > TOPICS)) return first
  const all = polled('usage', url(['topics'], { usage: true }), Math.max(10_000, 100 * total))
  if (!all.data) return all
  const by = figure => all.data.topics.toSorted((one, other) => other.usage[figure] - one.usage[figure])
  const busiest = by('records_a_second').slice(0, TOPICS / 2).filter(topic => topic.usage.records_a_second > 0)
  const names = [...new Set([...busiest, ...by('bytes')])].slice(0, TOPICS).map(topic => topic.name)
  const chosen = polled('leading', url(['storage'], { topic: names.join(',') }), 3000)
  return { ...chosen, data: chosen.data && { ...chosen.data, total } }
}

function places({ total, rows }, program) {
  const isEmpty = rows.every(row => row.records === 0) && total <= TOPICS
  return [
    h('div.strip', rows.map(row => [h('a', { href: link(['topics', row.topic]) }, row.topic), segments(row.blocks), h('em', size(bytesOf(row.blocks)))]),
      h('span'), h('div.axis', h('span', 'older'), h('span', 'now')), h('span')),
    total > TOPICS && note('These are the busiest and the largest. ', h('a', { href: link(['storage']) }, `All ${plural(total, 'topic')}`)),
    isEmpty && note('There are no records yet. To produce one: ', h('code', `echo '{"hello": "world"}' | ${command(program, 'produce', 'greetings')}`)),
  ]
}

/** @param {import('./frame.js').View} view */
export function overview(view) {
  const { parts: { parts, program }, live, query } = view, status = live?.status
  const [hasCluster, hasFiles] = ['cluster', 'files'].map(part => parts.includes(part))
  const widths = hasCluster && hasFiles ? [5, 3, 4] : hasCluster || hasFiles ? [7, 5, 5] : [12]
  const lags = polled('lags', url(['lags'], { limit: GROUPS }), 1000)
  return {
    title: visible(status?.headline ?? 'Overview'),
    isAlarm: status && !status.is_well,
    detail: status && `${status.findings.length === 1 ? 'No other problems. ' : ''}${status.detail}`,
    tools: hasCluster && [
      select('Time range', SPANS.map(([seconds, name]) => [seconds, `Last ${name}`]), query.span ?? 300, span => go({ span })),
      liveButton(!motion.isPaused, motion.isPaused ? 'Paused' : 'Live', () => pause()),
    ],
    sheets: [
      status?.findings.length > 1 && findings(status),
      hasCluster && charts(view),
      sheet(12, ['Storage by topic', keys(legend), 'one block is one segment, or a few'],
        from(leading(), storage => places(storage, program))),
      sheet(widths[0], ['Consumers', 'consumer lag'], from(lags, ({ lags }) => lagTable(lags, true))),
      hasCluster && sheet(widths[1], ['Cluster', 'filled: leader'], nodeMap({ limit: PARTITIONS }).map),
      hasFiles && sheet(widths[2], ['Files being read', 'from the first byte to the last'], reading(7)),
    ],
    command: status?.findings.length ? reaching(status.findings[0].command) : command('proglog', 'top'),
  }
}
