// What keeps somebody from using a page: it is wider than the window, a control has no name, or text has a contrast below 4.5 to 1.
(() => {
  const faults = new Set(), channels = colour => colour.match(/[\d.]+/g).map(Number)
  const light = colour => channels(colour).slice(0, 3).map(part => part / 255)
    .reduce((sum, part, at) => sum + [.2126, .7152, .0722][at] * (part <= .04045 ? part / 12.92 : ((part + .055) / 1.055) ** 2.4), .05)
  const ground = one => channels(getComputedStyle(one).backgroundColor).length === 3 ? getComputedStyle(one).backgroundColor : ground(one.parentElement)
  if (document.documentElement.scrollWidth > innerWidth) faults.add(`it is ${document.documentElement.scrollWidth} wide`)
  for (const one of document.querySelectorAll('body *')) {
    const name = one.ariaLabel || one.labels?.[0]?.textContent || !one.matches('select, textarea') && one.textContent
    if (one.matches('a, button, input, select, textarea, canvas') && !name) faults.add(`no name: ${one.outerHTML}`)
    if (![...one.childNodes].some(node => node.nodeType === Node.TEXT_NODE && node.data.trim())) continue
    const lights = [light(getComputedStyle(one).color), light(ground(one))]
    if (Math.max(...lights) / Math.min(...lights) < 4.5) faults.add(`faint: ${one.outerHTML}`)
  }
  return [...faults]
})()
