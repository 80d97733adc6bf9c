package hosts

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/internal/testing/harness"
)

// statelessFunctions are the benchmark's functions that run unchanged on Claviger and workerd. compute sends 500 invoices through JSON, sorts
// them, and adds them up for 97 accounts.
const statelessFunctions = `
export function echo(value) { return value; }
export function compute() {
	const invoices = [], balances = {};
	for (let id = 0; id < 500; id++) invoices.push({ id, account: 'account-' + (id * 31) % 97, amount: (id * 6151) % 9973 });
	const received = JSON.parse(JSON.stringify(invoices));
	received.sort((left, right) => left.amount - right.amount);
	for (const { account, amount } of received) balances[account] = (balances[account] || 0) + amount;
	return Object.keys(balances).length;
}`

const clavigerFunctions = statelessFunctions + `
export async function read() { return Number(await kv.get('count', 'text')); }
export function write() { return kv.increment('count'); }`

// workerdFunctions keep the count in a Durable Object, which holds back its answer until the write is on the disk.
const workerdFunctions = `import * as stateless from './stateless.js';
export class Tally {
	constructor({ storage }) { this.storage = storage; }
	async fetch({ url }) {
		const count = await this.storage.get('count') || 0;
		if (url.endsWith('/read')) return Response.json(count);
		await this.storage.put('count', count + 1);
		return Response.json(count + 1);
	}
}
export default {
	async fetch(request, { TALLY }) {
		const args = await request.json(), scene = stateless[new URL(request.url).pathname.slice(1)];
		return scene ? Response.json(scene(...args)) : TALLY.get(TALLY.idFromName('project')).fetch(request.url);
	},
};`

const workerdConfig = `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
	sockets = [(name = "http", http = (), service = "scenes")],
	services = [(name = "internet", network = (allow = [])), (name = "objects", disk = (path = ".", writable = true)),
		(name = "scenes", worker = (compatibilityDate = "2026-12-01",
			modules = [(name = "scenes.js", esModule = embed "scenes.js"), (name = "stateless.js", esModule = embed "stateless.js")],
			bindings = [(name = "TALLY", durableObjectNamespace = "Tally")], durableObjectStorage = (localDisk = "objects"),
			durableObjectNamespaces = [(className = "Tally", uniqueKey = "tally", enableSql = true)]))],
);`

// functionCaller is one client with its own connection. It calls a function with callArguments.
type functionCaller func(function string) (json.RawMessage, error)

var callArguments = []byte(`["hello"]`)

// BenchmarkBesideWorkerd measures function calls beside a genuine workerd, in turns. Claviger has three key nodes and one function host
// with files, and takes sealed calls. workerd takes plain HTTP, and keeps one Durable Object in SQLite on the same disk. The benchmark needs
// workerd in the PATH. The tag aot chooses the engine of releases, and reaches the host's build only through GOFLAGS:
//
//	go generate ./enclave/functions/engine/internal/aot
//	GOFLAGS='-tags=aot -vet=off' go test ./integration/hosts -run - -bench '^BenchmarkBesideWorkerd$' -benchtime 5x -v
func BenchmarkBesideWorkerd(b *testing.B) {
	program, err := exec.LookPath("workerd")
	if err != nil {
		b.Skip("SKIPPED: there is no workerd in the PATH; 'bash .ci/release workerd' installs it")
	}
	w := testcluster.New(b)
	newTheirs, newOurs := startWorkerd(b, w, program), startClaviger(b, w)
	for side, call := range map[string]functionCaller{"Claviger": newOurs(b), "workerd": newTheirs(b)} {
		for _, c := range []struct{ function, want string }{{"echo", `"hello"`}, {"write", "1"}, {"read", "1"}, {"compute", "97"}} {
			if got, err := call(c.function); err != nil || string(got) != c.want {
				b.Fatalf("%s answers %s with %q, error %v; want %s", side, c.function, got, err, c.want)
			}
		}
	}
	for _, function := range []string{"echo", "read", "write", "compute"} {
		for _, callers := range []int{1, 16} {
			b.Run(fmt.Sprintf("%s/%d", function, callers), func(b *testing.B) {
				var ourCalls, theirCalls []func() error
				for range callers {
					ours, theirs := newOurs(b), newTheirs(b)
					ourCalls = append(ourCalls, func() error { _, err := ours(function); return err })
					theirCalls = append(theirCalls, func() error { _, err := theirs(function); return err })
				}
				var ratios []float64
				for b.Loop() {
					ours, theirs := benchtest.CallsPerSecond(b, ourCalls), benchtest.CallsPerSecond(b, theirCalls)
					if b.Failed() {
						b.FailNow() // a round with a failed call has no ratio
					}
					ratios = append(ratios, ours/theirs)
					b.Logf("Claviger %5.0f/s, workerd %5.0f/s", ours, theirs)
				}
				slices.Sort(ratios)
				b.Logf("median %.2f times workerd's rate, from %.2f to %.2f", ratios[len(ratios)/2], ratios[0], ratios[len(ratios)-1])
				b.ReportMetric(ratios[len(ratios)/2], "of-workerd")
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}

// ownConnection returns a client with its own connection. It uses a plain http.Transport, so the function client can upgrade to the framed
// protocol.
func ownConnection(b *testing.B) *http.Client {
	c := &http.Client{Transport: &http.Transport{}, Timeout: harness.Timeout}
	b.Cleanup(c.CloseIdleConnections)
	return c
}

func startClaviger(b *testing.B, w *testcluster.Cluster) (newCaller func(*testing.B) functionCaller) {
	for _, slot := range []string{"a", "b", "c"} {
		w.EditConfig(slot, "archive: bolt", "archive: file") // as in production
	}
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	w.AwaitVoters(3)
	s := newSiteWithFiles(b, w)
	s.startHost(b, "fn", "", "")
	target := s.deployProject(b, "scenes", clavigerFunctions, client.Settings{}).Target
	return func(b *testing.B) functionCaller {
		c := &client.Client{Endpoint: "http://" + s.api["fn"], HTTP: ownConnection(b), Target: target}
		return func(function string) (json.RawMessage, error) {
			result, err := c.Call(b.Context(), function, callArguments)
			return result.Value, err
		}
	}
}

func startWorkerd(b *testing.B, w *testcluster.Cluster, program string) (newCaller func(*testing.B) functionCaller) {
	w.WriteFile("stateless.js", statelessFunctions)
	w.WriteFile("scenes.js", workerdFunctions)
	w.WriteFile("workerd.capnp", workerdConfig)
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		b.Fatal(err)
	}
	defer listener.Close()
	socket, err := listener.File()
	if err != nil {
		b.Fatal(err)
	}
	defer socket.Close()
	cmd := exec.Command(program, "serve", "workerd.capnp", "--socket-fd", "http=3")
	cmd.Dir = w.Dir
	cmd.ExtraFiles = []*os.File{socket}
	cmd.Stderr = os.Stderr
	harness.Start(b, "workerd", cmd)
	url := "http://" + listener.Addr().String() + "/"
	return func(b *testing.B) functionCaller {
		c := ownConnection(b)
		return func(function string) (value json.RawMessage, err error) {
			err = workloadtest.Post(c, url+function, callArguments, &value)
			return value, err
		}
	}
}
