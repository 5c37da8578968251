// Builds elements, and brings those on the screen in line with new ones. Text only ever becomes a text node.

const HANDLERS = ['onclick', 'oninput', 'onchange', 'onkeydown', 'onsubmit', 'onpointerdown', 'onpointermove', 'onpointerup', 'onpointerleave', 'paint']

/**
 * An element: `h('a.soft', { href }, 'text')`. Properties that are null or false are left out, and so are such children.
 * `key` tells it from its siblings, `style` is an object, and `paint(canvas)` is called once it is on the screen.
 * @param {string} name a tag, and classes after dots
 */
export function h(name, ...children) {
  const [tag, ...classes] = name.split('.'), element = document.createElement(tag)
  const properties = children[0]?.constructor === Object ? children.shift() : {}
  for (const [property, value] of Object.entries(properties)) {
    if (value == null || value === false) continue
    if (property === 'class') classes.push(value)
    else if (property === 'style') for (const rule in value) element.style.setProperty(rule, value[rule])
    else if (property === 'key' || HANDLERS.includes(property)) element[property] = value
    else element.setAttribute(property, value === true ? '' : value)
  }
  if (classes.length) element.className = classes.join(' ').trim()
  for (const child of children.flat(Infinity)) if (child != null && child !== false) element.append(child)
  return element
}

/** Changes the children of `shown` until they are like those of `wanted`. What stays keeps its focus, its selection and what was typed. */
export function morph(shown, wanted) {
  const identity = node => `${node.nodeName} ${node.key ?? ''}`
  const spare = Map.groupBy(shown.childNodes, identity)
  const pairs = [...wanted.childNodes].map(node => [spare.get(identity(node))?.shift(), node])
  for (const nodes of spare.values()) nodes.forEach(node => node.remove())
  let place = shown.firstChild
  for (const [old, node] of pairs) {
    if (old) update(old, node)
    if (old && old === place) place = place.nextSibling
    else shown.insertBefore(old ?? node, place)
  }
}

function update(old, node) {
  if (old.nodeType === Node.TEXT_NODE) return void (old.data === node.data || (old.data = node.data))
  const isCanvas = old.nodeName === 'CANVAS'
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name) && !(isCanvas && /width|height/.test(name))) old.removeAttribute(name)
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) === value) continue
    // The policy of the page allows styles only this way.
    if (name === 'style') old.style.cssText = value
    else old.setAttribute(name, value)
    if (name === 'value' && old !== document.activeElement) old.value = value
  }
  for (const name of HANDLERS) old[name] = node[name] ?? null
  const chosen = node.nodeName === 'SELECT' && node.value
  morph(old, node)
  if (chosen !== false && old.value !== chosen) old.value = chosen
}
