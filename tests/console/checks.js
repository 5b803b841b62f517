// Uses every page and form of the console in a browser, as a user would.

import assert from 'node:assert/strict'
import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { request } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import puppeteer from 'puppeteer-core'

const [program, filter] = process.argv.slice(2)
const screenshots = process.env.SCREENSHOTS
const axe = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8')
const HOSTILE = '</pre><script>window.hacked = 1</script><img src=x onerror="window.hacked = 1">\u001b[2J\u202etxt'
const DEADLINE_MS = 20_000

mkdirSync(screenshots, { recursive: true })
// The output can contain a record of 1 MiB, which is Node's limit by default.
const OUTPUT_BYTES_MAX = 64 * 1024 * 1024
const varve = (args, input) =>
  execFileSync(program, args, { input, encoding: 'utf8', maxBuffer: OUTPUT_BYTES_MAX, stdio: ['pipe', 'pipe', 'inherit'] })

// Waits until a function returns a value, which it returns.
async function eventually(what, get, ms = DEADLINE_MS) {
  const deadline = Date.now() + ms
  for (;;) {
    const value = await get().catch((error) => (Date.now() > deadline ? Promise.reject(error) : undefined))
    if (value) return value
    assert(Date.now() < deadline, `no ${what}`)
    await sleep(100)
  }
}

const server = spawn(program, ['console', '--no-open', '--listen', '127.0.0.1:0'], { stdio: ['ignore', 'pipe', 'inherit'] })
let output = ''
server.stdout.on('data', (data) => { output += data })
const login = await eventually('address', async () => output.match(/^http\S+/m)?.[0])
const origin = new URL(login).origin

const browser = await puppeteer.launch({ executablePath: process.env.CHROMIUM, args: ['--no-sandbox'] })
const page = await browser.newPage()
await page.emulateTimezone('Asia/Kathmandu')
const faults = []
page.on('pageerror', (error) => faults.push(`${page.url()}: ${error}`))
page.on('console', (message) => {
  // Pages about errors have such a status.
  const isExpected = /Failed to load resource.*status of [45]/.test(message.text())
  if (message.type() === 'error' && !isExpected) faults.push(`${page.url()}: ${message.text()}`)
})

const open = (path) => page.goto(origin + path, { waitUntil: 'load' })
const text = (selector = 'main') => page.$eval(selector, (element) => element.innerText)
const says = (expected, selector) => eventually(`text ${expected}`, async () => (await text(selector)).match(expected))
const fill = async (name, value) => {
  await page.$eval(`[name="${name}"]:not([type=hidden])`, (field, value) => { field.value = value }, value)
}

const valueOf = (name) => page.$eval(`[name="${name}"]:not([type=hidden])`, (field) => field.value)

// Runs the commands below "In a terminal", and returns the lines that they print.
async function inATerminal() {
  const script = `varve() { "$0" "$@"; }\n${await page.$eval('[data-copy]', (button) => button.dataset.copy)}`
  return execFileSync('bash', ['-e', '-c', script, program], { encoding: 'utf8', maxBuffer: OUTPUT_BYTES_MAX }).trim().split('\n')
}

// The records in the list, as partition/offset.
const listed = () => page.$$eval('#records summary', (lines) =>
  lines.map((line) => line.textContent.match(/partition (\d+)offset/)[1] + '/' + line.children[1].lastChild.textContent).sort())

// Presses the button or link with this text, and waits for the page that it leads to. That is a new document, or one whose
// content the script has replaced: in both cases, the mark of the old content is gone.
async function press(label) {
  await eventually(`button ${label} on ${page.url()}`, () => page.evaluate((label) => {
    // Found and clicked in one step, because a refresh can replace the button.
    const buttons = [...document.querySelectorAll('main button, main a')]
    const button = buttons.find((button) => button.innerText.trim() === label && button.checkVisibility())
    if (!button || button.disabled) return false
    document.querySelector('main').dataset.old = ''
    button.focus()
    button.click()
    return true
  }, label))
  await eventually(`page after ${label}`, () => page.evaluate(
    () => document.readyState === 'complete' && document.querySelector('main:not([data-old])') !== null))
}

// Opens the first record whose line has this text, with the keyboard.
async function unfold(expected) {
  await eventually(`record ${expected}`, () => page.evaluate((source) => {
    const lines = [...document.querySelectorAll('#records summary')]
    const line = lines.find((line) => new RegExp(source).test(line.textContent))
    line?.focus()
    return line !== undefined
  }, expected.source))
  await page.keyboard.press('Enter')
}

// Checks a page for problems of accessibility, in light and dark mode and on a phone, and saves pictures.
async function inspect(name) {
  for (const [mode, width] of [['light', 1280], ['dark', 1280], ['light', 390], ['dark', 390]]) {
    await page.setViewport({ width, height: 900 })
    await page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value: mode }])
    await page.screenshot({ path: `${screenshots}/${name}-${mode}-${width}.png`, fullPage: true })
    await page.evaluate(axe)
    const { violations } = await page.evaluate('axe.run()')
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes.map((node) => node.html.slice(0, 120)).join(' ')}`)
    assert.deepEqual(found, [], `${name}, ${mode}, ${width} pixels`)
    const overflow = await page.evaluate('document.documentElement.scrollWidth - innerWidth')
    assert(overflow <= 0, `${name} is ${overflow} pixels wider than a screen of ${width}`)
  }
  await page.setViewport({ width: 1280, height: 900 })
  assert.equal(await page.evaluate('window.hacked'), undefined, 'a record was executed')
}

// The status of a request with these headers.
function status(headers, { method = 'GET', path = '/', body } = {}) {
  return new Promise((resolve, reject) => {
    // Each on a new connection.
    const options = { method, headers, agent: false, signal: AbortSignal.timeout(DEADLINE_MS) }
    const sent = request(origin + path, options, (answer) => resolve(answer.resume().statusCode))
    sent.on('error', reject).end(body)
  })
}

// A program that runs as another user, with a stolen cookie. It requests a page, and prints the status. Then it opens
// 100 connections, and prints `open`.
const INTRUDER = `
  const [port, cookie] = process.argv.slice(1)
  const connect = () => require('node:net').connect({ host: '::ffff:127.0.0.1', port }).on('error', () => {})
  const page = connect().on('data', (data) => console.log(String(data).split('\\r')[0])).on('close', () => {
    let opened = 0
    for (let at = 0; at < 100; at += 1) connect().on('connect', () => { if (++opened === 100) console.log('open') })
  })
  page.write('GET / HTTP/1.1\\r\\nhost: 127.0.0.1:' + port + '\\r\\ncookie: ' + cookie + '\\r\\nconnection: close\\r\\n\\r\\n')
  setInterval(() => {}, 1000)`

const checks = {
  async requests_are_authenticated() {
    const cookie = (await page.cookies()).map(({ name, value }) => `${name}=${value}`).join('; ')
    assert.equal(await status({ cookie }), 200)
    assert.equal(await status({}), 403)
    assert.equal(await status({ cookie: cookie.replace(/.$/, 'x') }), 403)
    assert.equal(await status({ cookie, host: 'evil.example' }), 403)
    assert.equal(await status({ cookie, 'sec-fetch-site': 'cross-site', 'sec-fetch-mode': 'no-cors' }), 403)
    const change = { method: 'POST', path: '/create-topic', body: 'name=stolen' }
    assert.equal(await status({ cookie, origin: 'http://evil.example' }, change), 403)
    assert.equal(await status({ cookie, 'sec-fetch-site': 'same-origin' }, change), 403, 'without the secret of a form')
    assert(!varve(['topic', 'list']).includes('stolen'))
  },

  async other_users_are_refused() {
    if (process.getuid() !== 0) return console.log('        skipped: only root can start a program of another user')
    const cookie = (await page.cookies()).map(({ name, value }) => `${name}=${value}`).join('; ')
    const options = { uid: 65534, gid: 65534, cwd: '/', stdio: ['ignore', 'pipe', 'inherit'] }
    const intruder = spawn(process.execPath, ['-e', INTRUDER, new URL(origin).port, cookie], options)
    let said = ''
    intruder.stdout.on('data', (data) => { said += data })
    try {
      await eventually('connections', async () => said.includes('open'))
      assert.equal(await status({ cookie }), 200, 'the user has no connection left')
      assert.match(said, /^HTTP.1.1 403 /)
    } finally {
      intruder.kill()
    }
  },

  async an_empty_cluster_says_what_to_do() {
    await open('/')
    await says(/The cluster is healthy/)
    await says(/varve produce events/)
    await inspect('overview-empty')
    await open('/topics')
    await says(/There are no topics yet/)
    await open('/groups')
    await says(/There are no consumer groups yet/)
    await inspect('groups-empty')
  },

  async topics_are_created_changed_and_deleted() {
    await open('/topics')
    await press('Create a topic')
    await says(/Fields that you leave empty/)
    await fill('name', 'a b')
    await press('Create the topic')
    await says(/not a valid topic name/i)
    await inspect('create-topic-refused')
    await fill('name', 'shop.orders')
    await fill('partitions', '3')
    await fill('retention-age', '7d')
    await press('Create the topic')
    await says(/Created topic shop.orders with 3 partitions/)
    await open('/topics/shop.orders/partitions')
    await says(/node-1/)
    await inspect('partitions')
    await open('/topics/shop.orders/settings')
    assert.equal(await page.$eval('[name=retention-age]', (field) => field.value), '7d')
    await inspect('settings')
    // What somebody else changes in the meantime stays, also after an invalid value.
    varve(['topic', 'alter', 'shop.orders', '--retention-age', '14d'])
    await fill('retention-bytes', 'much')
    await press('Save')
    await says(/is not valid here/)
    await fill('retention-bytes', '1GiB')
    await press('Save')
    await says(/Changed the settings/)
    assert.match(varve(['topic', 'describe', 'shop.orders']), /1\.0 GiB[^]*14d/)
    varve(['topic', 'create', 'useless'])
    await open('/topics/useless/settings')
    await fill('confirm', 'usefull')
    await press('Delete the topic')
    await says(/was not deleted/)
    assert.equal(await valueOf('confirm'), 'usefull')
    await fill('confirm', 'useless')
    await press('Delete the topic')
    await says(/Deleted topic useless/)
    assert(!varve(['topic', 'list']).includes('useless'))
  },

  async records_are_produced_and_shown() {
    await open('/topics/shop.orders/produce')
    await inspect('produce')
    await fill('key', 'ada')
    await fill('value', '{"order": 17, "items": ["pen", {"name": "paper", "sheets": 500}], "note": "<b>"}')
    await fill('headers', 'trace: 7f')
    await press('Append')
    await says(/Appended this record/)
    await says(/"paper"/)
    await inspect('record')
    await open('/topics/shop.orders/produce')
    await fill('value', 'a double click')
    await page.$eval('main form button', (button) => { button.click(); button.click() })
    await says(/Appended this record/)
    await open('/topics/shop.orders?text=a+double+click')
    await says(/1 record found/)
    varve(['produce', 'shop.orders'], `${HOSTILE}\n`)
    varve(['produce', 'shop.orders'], `${'x'.repeat(1024 * 1024 - 100)}\n`)
    varve(['produce', 'shop.orders', '-K', ':'], Array.from({ length: 150 }, (_, at) => `key-${at}:value ${at}\n`).join(''))
    await open('/topics/shop.orders')
    await says(/value 149/)
    assert.equal(await page.$$eval('#records > li', (records) => records.length), 100)
    const printed = (await inATerminal()).map((line) => line.match(/^ *(\d+) +(\d+) /)).filter(Boolean)
    assert.deepEqual(printed.map(([, partition, offset]) => `${partition}/${offset}`).sort(), await listed())
    const isLocal = (time) => time.textContent.includes(new Date(time.dateTime).toLocaleTimeString('en-GB'))
    assert(await page.$eval('#records time', isLocal), 'the time is not that of the time zone')
    await press('Older records')
    await unfold(/x{100}/)
    await says(/first 16.0 KiB/)
    await unfold(/<script>window.hacked = 1/)
    await eventually('hostile value', () => page.$$eval(
      '#records details[open] pre', (values) => values.some((value) => value.innerText.includes('<img src=x'))))
    await inspect('records')
    await fill('key', 'key-7')
    await press('Show')
    await says(/1 record found/)
    await says(/value 7\b/)
    await open('/topics/shop.orders?text=value+14')
    await says(/11 records found/)
    if (spawnSync('jq', ['--version']).status === 0) {
      const found = (await inATerminal()).map((line) => JSON.parse(line))
      assert.deepEqual(found.map(({ partition, offset }) => `${partition}/${offset}`).sort(), await listed())
    }
    await open('/topics/shop.orders?from=start&partition=0&view=hex')
    await unfold(/partition 0/)
    await says(/00000000 {2}/)
    await inspect('records-hex')
  },

  async times_are_typed_as_they_are_shown() {
    varve(['produce', 'timed'], 'just now\n')
    await open('/topics/timed')
    await fill('from', 'soon')
    await fill('text', 'now')
    await press('Show')
    await says(/is not a position/)
    assert.deepEqual([await valueOf('from'), await valueOf('text')], ['soon', 'now'])
    await inspect('records-refused')
    for (const [minutes, expected] of [[-10, /1 record found/], [10, /0 records found/]]) {
      const time = new Date(Date.now() + minutes * 60_000)
      await fill('from', time.toLocaleString('sv', { timeZone: 'Asia/Kathmandu' }).slice(0, 16))
      await press('Show')
      await says(expected)
    }
  },

  async a_form_outlasts_an_error_of_the_cluster() {
    varve(['topic', 'create', 'brief'])
    await open('/topics/brief/settings')
    await fill('retention-age', '3d')
    varve(['topic', 'delete', '--yes', 'brief'])
    await page.$eval('main form button', (button) => button.click())
    await says(/Topic brief does not exist/i, '[role=alert]')
    assert.equal(await valueOf('retention-age'), '3d')
    await inspect('settings-refused')
  },

  async new_records_are_followed() {
    await open('/topics/shop.orders')
    await press('Follow new records')
    await says(/New records appear at the top/)
    varve(['produce', 'shop.orders'], 'it has just arrived\n')
    await says(/it has just arrived/, '#records > li')
    await inspect('follow')
    varve(['produce', 'shop.orders'], 'shown only once\n')
    // The page loads new records as soon as it is visible again, but not twice at the same time.
    await page.evaluate(() => {
      for (let at = 0; at < 3; at += 1) document.dispatchEvent(new Event('visibilitychange'))
    })
    await says(/shown only once/, '#records > li')
    varve(['produce', 'shop.orders'], 'the last one\n')
    await says(/the last one/, '#records > li')
    const found = await page.$$eval(
      '#records summary', (lines) => lines.filter((line) => line.innerText.includes('shown only once')).length)
    assert.equal(found, 1)
  },

  async a_deleted_topic_is_noticed() {
    varve(['topic', 'create', 'gone'])
    await open('/topics/gone/partitions')
    varve(['topic', 'delete', '--yes', 'gone'])
    await says(/This page is out of date. Topic gone does not exist/i, '#stale')
  },

  async a_large_topic_is_searched_in_parts() {
    varve(['produce', 'large'], Array.from({ length: 1_000_000 }, (_, at) => `${at}\n`).join(''))
    await open('/topics/large')
    await says(/999999/)
    await says(/1,000,000 records/)
    // The first and the last of these are far apart. The search goes on by itself.
    await open('/topics/large?text=00000')
    await page.screenshot({ path: `${screenshots}/search.png` })
    const isComplete = async () => /^9 records found.*among 1,000,000 records searched/.test(await text('#summary'))
    await eventually('end of the search', isComplete, 6 * DEADLINE_MS)
    assert.equal((await listed()).length, 9)
    await open('/topics/large?from=500000')
    await says(/500000/, '#records')
  },

  async groups_are_shown_and_reset() {
    varve(['consume', 'shop.orders', '--group', 'billing & co', '-n', '20'])
    await open('/groups')
    await says(/billing & co/)
    await inspect('groups')
    await press('billing & co')
    await says(/records behind/)
    await eventually('chart', () => page.$('#lag svg'))
    await inspect('group')
    await press('Reset offsets')
    await fill('to', 'start')
    await press('Preview')
    await says(/Nothing has changed yet/)
    await says(/processes \d+ records? again/)
    await inspect('reset')
    await press('Set these offsets')
    await says(/continues at the new offsets/)
    await fill('confirm', 'billing & co')
    await press('Delete the group')
    await says(/Deleted the consumer group/)
  },

  async a_record_is_followed_through_the_cluster() {
    await open('/latency')
    await fill('topic', 'shop.orders')
    await press('Append a test record')
    await says(/\(leader\)/)
    await says(/\(follower\)/)
    await says(/is synced to disk/)
    await inspect('latency')
  },

  async access_is_explained() {
    await open('/access')
    await says(/Client root has all rights on the cluster/)
    await fill('subject', 'nobody')
    await fill('object', 'shop.orders')
    await press('Check')
    await says(/Client nobody has no rights on topic shop.orders/)
    await inspect('access')
  },

  async it_works_without_scripts() {
    await page.setJavaScriptEnabled(false)
    await open('/create-topic')
    await fill('name', 'plain')
    await press('Create the topic')
    assert.equal(new URL(page.url()).pathname, '/topics/plain')
    await page.setJavaScriptEnabled(true)
  },

  async a_stopped_server_is_noticed() {
    await open('/')
    await says(/The cluster is healthy/)
    await eventually('charts', () => page.$('#activity svg'))
    await inspect('overview')
    const [name, process_id] = process.env.SERVERS.split(' ')[0].split('=')
    varve(['topic', 'create', 'unreplicated', '--partitions', '3', '--replication-factor', '1'])
    // Like a server without power, it neither answers nor refuses connections.
    process.kill(Number(process_id), 'SIGSTOP')
    try {
      for (const path of ['/topics', '/groups', '/latency', '/topics/shop.orders', '/topics/unreplicated?from=start']) {
        assert.equal((await open(path)).status(), 200, path)
      }
    } finally {
      process.kill(Number(process_id), 'SIGKILL')
    }
    await says(/1 partition did not answer/, '#summary')
    await open('/topics')
    await says(/1 without a leader/)
    await says(/3 under-replicated/)
    await inspect('topics-unhealthy')
    assert(await page.$eval('.scroll', (table) => table.scrollWidth <= table.clientWidth), 'the table is too wide')
    await press('3 under-replicated')
    await inspect('partitions-unhealthy')
    varve(['topic', 'delete', '--yes', 'unreplicated'])
    await open('/')
    await says(new RegExp(`Server ${name} is down`), 'h1')
    await says(/Clients can produce and consume/)
    await says(/Start the servers that are down/)
    await says(new RegExp(`${name}[^]*down`), '#servers')
    await inspect('overview-unhealthy')
  },
}

// Takes the pictures of the documentation: a topic of a shop, with one record opened.
async function take_pictures() {
  varve(['topic', 'create', 'shop.orders', '--partitions', '3'])
  const producer = spawn(program, ['produce', 'shop.orders', '-q', '-K', '|', '-H', 'source=web'], { stdio: ['pipe', 'inherit', 'inherit'] })
  const customers = ['ada', 'grace', 'linus', 'barbara', 'edsger', 'margaret', 'dennis']
  const goods = ['pen', 'paper', 'ink', 'lamp', 'globe']
  for (let order = 4000; order < 4120; order += 1) {
    const customer = customers[(order * 3 + (order >> 3)) % customers.length]
    const items = [{ name: goods[order % goods.length], count: 1 + (order % 4) }]
    const value = { order, customer, items, total: 4.5 * (1 + (order % 9)), express: order % 8 === 3 }
    producer.stdin.write(`${customer}|${JSON.stringify(value)}\n`)
    await sleep(25)
  }
  producer.stdin.end()
  await once(producer, 'exit')
  await page.setViewport({ width: 1280, height: 800 })
  for (const mode of ['light', 'dark']) {
    await page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value: mode }])
    await open('/topics/shop.orders')
    await unfold(/"express":true/)
    await says(/Whole record/)
    await page.evaluate(() => document.activeElement.blur())
    const picture = await page.screenshot({ path: `${process.env.PICTURES}/console-${mode}.png` })
    assert(picture.length < 120_000, `the picture has ${picture.length} bytes`)
  }
}

let failed = 0
await page.goto(login)
// The page of the login loads the first one by itself.
await eventually('first page', () => page.evaluate(
  () => document.readyState === 'complete' && document.title.startsWith('Overview')))
for (const [name, check] of Object.entries(process.env.PICTURES ? { take_pictures } : checks)) {
  if (!new RegExp(filter).test(name)) continue
  const start = Date.now()
  faults.length = 0
  try {
    await check()
    assert.deepEqual(faults, [], 'errors in the browser')
    console.log(`ok      ${name} (${((Date.now() - start) / 1000).toFixed(1)} s)`)
  } catch (error) {
    failed += 1
    console.log(`FAILED  ${name} at ${page.url()}\n        ${String(error.stack).slice(0, 2000).replaceAll('\n', '\n        ')}`)
    await page.screenshot({ path: `${screenshots}/failed-${name}.png`, fullPage: true }).catch(() => {})
    await page.setJavaScriptEnabled(true)
  }
}
await browser.close()
server.kill('SIGINT')
process.exit(failed ? 1 : 0)
