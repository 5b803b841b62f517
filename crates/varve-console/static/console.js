// Refreshes parts of the pages, follows new records, continues searches, and sends forms without loading a whole page.
// Each control is a link or a form that also works without this script.
//
// data-live     an element with an id, which is replaced every few seconds by that of a new copy of the page
// data-follow   a list whose attribute is the address of its new entries
// data-search   a list whose attribute is the address of the next step of its search
// data-zone-of  a field that gets the offset from UTC at the time in the field that its attribute names
// data-copy     a button that copies its attribute
// data-span     the seconds that a chart shows; the pointer selects a row of the table below it
'use strict'

const REFRESH_MS = 5000
const FOLLOW_MS = 1000
const FOLLOWED_MAX = 500
// Longer than a server takes for a page.
const ANSWER_MS_MAX = 30_000

let timer
// Whether `tick` waits for an answer.
let isLoading = false
// The chart under the pointer.
let pointed

async function load(url, options = {}) {
  const answer = await fetch(url, { credentials: 'same-origin', ...options })
  const page = new DOMParser().parseFromString(await answer.text(), 'text/html')
  showLocalTimes(page)
  return { answer, page }
}

// Loads new data for a page. A server that does not answer must not stop later attempts.
function loadNewer(url) {
  return load(url, { headers: { 'x-refresh': '1' }, signal: AbortSignal.timeout(ANSWER_MS_MAX) })
}

// The server writes times in UTC. The title of each keeps that.
function showLocalTimes(page) {
  const local = (time) => new Date(time - time.getTimezoneOffset() * 60_000).toISOString().split(/[TZ]/)
  const [today] = local(new Date())
  for (const element of page.querySelectorAll('time')) {
    const time = new Date(element.dateTime)
    if (isNaN(time)) continue
    const [date, clock] = local(time)
    element.textContent = date === today ? clock : `${date} ${clock.slice(0, 8)}`
  }
}

// Shows a loaded page in place of this one, and tells a screen reader.
function show({ answer, page }, url) {
  const main = page.querySelector('main')
  if (!main) return location.assign(url)
  document.title = page.title
  document.querySelector('main').replaceWith(main)
  const header = page.querySelector('header')
  if (header) document.querySelector('header')?.replaceWith(header)
  if (answer.redirected || url !== location.href) history.pushState(null, '', answer.redirected ? answer.url : url)
  const alert = main.querySelector('[role=alert]')
  if (alert) alert.scrollIntoView({ block: 'center' })
  else scrollTo(0, 0)
  main.focus({ preventScroll: true })
  start()
}

// The offset of the browser's time zone at a time such as 2026-11-23 14:30, as +01:00. Empty for other texts.
function zoneAt(text) {
  const [, date, clock = '00:00'] = text.match(/(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d))?/) ?? []
  const minutes = -new Date(`${date}T${clock}`).getTimezoneOffset()
  if (isNaN(minutes)) return ''
  return (minutes < 0 ? '-' : '+') + new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)
}

// Shows the problem of a page without a form above the form that was sent, so that its input is not lost.
function showProblem(page, form) {
  const note = Object.assign(document.createElement('div'), { className: 'note bad', role: 'alert' })
  for (const part of page.querySelectorAll('h1, h1 + p')) {
    note.appendChild(document.createElement('p')).textContent = part.textContent
  }
  document.querySelectorAll('main [role=alert]').forEach((former) => former.remove())
  form.before(note)
  note.scrollIntoView({ block: 'center' })
}

async function submit(event) {
  const form = event.target
  for (const zone of form.querySelectorAll('[data-zone-of]')) zone.value = zoneAt(form.elements[zone.dataset.zoneOf].value)
  const isPost = form.method === 'post'
  const fields = new URLSearchParams(new FormData(form, event.submitter))
  const url = new URL(form.action)
  event.preventDefault()
  // A double click must not make a change twice.
  if (isPost && event.submitter?.hasAttribute('aria-busy')) return
  event.submitter?.setAttribute('aria-busy', 'true')
  if (!isPost) url.search = fields
  try {
    const loaded = await load(url, isPost ? { method: 'POST', body: fields } : {})
    if (!loaded.answer.ok && !loaded.page.querySelector('main form')) showProblem(loaded.page, form)
    // The answer to a change that failed has no address of its own.
    else show(loaded, isPost ? location.href : url.href)
  } catch {
    setStale(true)
  }
  event.submitter?.removeAttribute('aria-busy')
}

// Says whether the page is out of date, and why: `problem` is an answer with an error, if there was one.
function setStale(isStale, problem) {
  const note = document.getElementById('stale')
  if (!note) return
  note.dataset.text ??= note.textContent
  const reason = isStale && (problem?.querySelector('[role=alert] strong') ?? problem?.querySelector('h1'))?.textContent
  const text = reason ? `This page is out of date. ${reason}.` : note.dataset.text
  if (note.textContent !== text) note.textContent = text
  note.hidden = !isStale
}

// Whether the user is doing something in an element that a new copy would interrupt.
function isInUse(element) {
  const selection = getSelection()
  return element.contains(document.activeElement) || element.querySelector('.plot:hover') ||
    (!selection.isCollapsed && selection.containsNode(element, true))
}

async function refresh() {
  const main = document.querySelector('main')
  const { answer, page } = await loadNewer(location.href)
  // Another page was shown in the meantime.
  if (!main.isConnected) return
  setStale(!answer.ok, page)
  if (!answer.ok) return
  for (const old of document.querySelectorAll('[data-live]')) {
    const copy = page.getElementById(old.id)
    if (!copy || isInUse(old)) continue
    const opened = [...old.querySelectorAll('details')]
    copy.querySelectorAll('details').forEach((details, at) => { details.open = opened[at]?.open })
    if (copy.innerHTML !== old.innerHTML) old.replaceChildren(...copy.childNodes)
  }
  prepare()
}

async function follow(list) {
  const { answer, page } = await loadNewer(list.dataset.follow)
  const newer = page.getElementById('records')
  setStale(!answer.ok, page)
  if (!answer.ok || !newer || !list.isConnected) return
  const entries = [...newer.children]
  entries.forEach((entry) => entry.classList.add('new'))
  list.prepend(...entries)
  list.dataset.follow = newer.dataset.follow
  while (list.children.length > FOLLOWED_MAX) list.lastElementChild.remove()
}

// Adds the results of one step after another, until the page is full, the search has ended, or the user stops it.
async function search(list) {
  const stop = document.getElementById('stop')
  const isWanted = () => list.isConnected && !stop.hidden
  stop.hidden = false
  stop.onclick = () => { stop.hidden = true }
  try {
    while (list.dataset.search && isWanted()) {
      const { answer, page } = await loadNewer(list.dataset.search)
      if (!isWanted()) break
      setStale(!answer.ok, page)
      if (!answer.ok) break
      const found = page.getElementById('records')
      list.append(...found.children)
      list.dataset.search = found.dataset.search ?? ''
      for (const id of ['summary', 'pages']) document.getElementById(id).replaceChildren(...page.getElementById(id).childNodes)
    }
  } catch {
    if (list.isConnected) setStale(true)
  }
  stop.hidden = true
}

// Loads new data while the page is visible, one request at a time: two would add the same records to a list.
async function tick() {
  if (isLoading) return
  isLoading = true
  const list = document.querySelector('[data-follow]')
  try {
    if (document.hidden) return
    if (list) await follow(list)
    else if (document.querySelector('[data-live]')) await refresh()
  } catch {
    setStale(true)
  } finally {
    isLoading = false
    schedule()
  }
}

function schedule() {
  clearTimeout(timer)
  const isFollowing = document.querySelector('[data-follow]')
  if (!document.hidden) timer = setTimeout(tick, isFollowing ? FOLLOW_MS : REFRESH_MS)
}

// Shows the values of a row in the legend of the chart. Without a row, shows the newest ones again.
function showValues(plot, row) {
  plot.parentElement.querySelectorAll('.key b').forEach((value, at) => {
    value.dataset.newest ??= value.textContent
    value.textContent = row ? row.cells[at + 1].textContent : value.dataset.newest
  })
  const x = row && 300 * (1 - row.dataset.age / plot.dataset.span)
  plot.querySelector('.cursor').setAttribute('d', row ? `M${x} 0V100` : '')
  plot.querySelector('.at').textContent = row ? row.cells[0].textContent : ''
}

function pointAt(event) {
  const plot = event.target.closest?.('.plot')
  if (pointed && pointed !== plot) showValues(pointed)
  pointed = plot
  if (!plot) return
  const { left, width } = plot.querySelector('svg').getBoundingClientRect()
  const age = (1 - (event.clientX - left) / width) * plot.dataset.span
  const distance = (row) => Math.abs(row.dataset.age - age)
  const rows = [...plot.parentElement.querySelectorAll('[data-age]')]
  showValues(plot, rows.reduce((nearest, row) => (distance(row) < distance(nearest) ? row : nearest)))
}

function prepare() {
  for (const button of document.querySelectorAll('[data-copy]')) button.hidden = !navigator.clipboard
}

function start() {
  prepare()
  schedule()
  const list = document.querySelector('[data-search]')
  if (list) search(list)
}

document.addEventListener('submit', submit)
document.addEventListener('click', async (event) => {
  const button = event.target.closest('[data-copy]')
  if (!button) return
  await navigator.clipboard.writeText(button.dataset.copy)
  button.textContent = 'Copied'
  setTimeout(() => { button.textContent = 'Copy' }, 2000)
})
document.addEventListener('pointermove', pointAt)
document.addEventListener('visibilitychange', () => {
  clearTimeout(timer)
  if (!document.hidden) tick()
})
addEventListener('popstate', () => location.reload())
showLocalTimes(document)
start()
