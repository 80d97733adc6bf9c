// Runs a module with the cases of a JSON file under Extism's host for Node, and prints one answer for each. The host is moduleHost's twin.
const { readFileSync } = require('node:fs');
const { createPlugin } = require('@extism/extism');

async function repeatRequest(_url, { method, headers, body }) {
  const text = Buffer.from(body ?? '').toString();
  if (text === 'refuse') throw new Error('not on the list');
  return new Response(Buffer.from(`${method} ${text}`), { status: 201, headers });
}

// asResult applies the rules of docs/how-to/webassembly.md to an output.
function asResult(output) {
  const bytes = Buffer.from(output?.bytes() ?? []);
  const text = bytes.toString();
  if (!bytes.equals(Buffer.from(text))) return `bytes ${bytes.toString('hex')}`;
  try {
    JSON.parse(text || 'null');
    return text || 'null';
  } catch {
    return JSON.stringify(text);
  }
}

async function answer(module, { Function: name, Input: input, Calls: calls }) {
  const lines = [];
  const logger = Object.fromEntries(['trace', 'debug', 'info', 'warn', 'error'].map((level) => [level, (text) => lines.push(`${level}: ${text}`)]));
  // Only a plug-in in a worker has HTTP.
  const http = name === 'http' && { runInWorker: true, allowedHosts: ['127.0.0.1'], allowHttpResponseHeaders: true, fetch: repeatRequest };
  const plugin = await createPlugin({ wasm: [{ module }] }, { useWasi: true, config: { TOKEN: 't0ken' }, logger, logLevel: 'trace', ...http });
  try {
    let output;
    for (let i = 0; i < calls; i++) output = await plugin.call(name, input);
    return [asResult(output), ...lines].join('; ');
  } catch (error) {
    const [, message] = /^Plugin-originated error: (.*)/s.exec(error.message) ?? [];
    return message === undefined ? 'ended' : `error: ${message}`;
  } finally {
    await plugin.close();
  }
}

(async () => {
  const module = await WebAssembly.compile(readFileSync(process.argv[2]));
  const answers = [];
  for (const one of JSON.parse(readFileSync(process.argv[3], 'utf8'))) answers.push(await answer(module, one));
  process.stdout.write(JSON.stringify(answers), () => process.exit());
})();
