package engine

import (
	"context"
	"net/url"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// These tests cover what a programmer expects from CPython on Linux, and from its usual libraries.

func TestPythonMappingsAndJSON(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	host := func() Host { return secretHost{newHost(), map[string]string{"A": "é", "EMPTY": ""}} }
	wantPythonResults(t, `
import collections, dataclasses, decimal, enum, pathlib, types, uuid
from datetime import *
from claviger import env, kv
day = date(2027, 1, 31)
class Color(enum.Enum): RED = "red"
@dataclasses.dataclass
class Sums: by_day: dict`, host, [][2]string{
		{`return [env.get("B", "d"), env.get("EMPTY", "d"), env.get_bytes("B", 1), len(env), {**env}, "é" in repr(env)]`, `["d","",1,2,{"A":"é","EMPTY":""},false]`},
		{`return {day: env}`, `TypeError: a value of type Env has no form in JSON`},
		{`kv.put("e", bytearray()); return [kv.get("a", "d"), kv.get("e", "d"), kv.get_bytes("a", 1)]`, `["d","",1]`},
		{`kv.put("a", "b", expires=day)`, `TypeError: expires takes a datetime, not date`},
		{`return {day: 1, time(1): 2, decimal.Decimal("1.10"): 3, Color.RED: 4, uuid.UUID(int=0): 5, 6: 6, None: 7}`,
			`{"2027-01-31":1,"01:00:00":2,"1.10":3,"red":4,"00000000-0000-0000-0000-000000000000":5,"6":6,"null":7}`},
		{`kv.put_json("a", [Sums({day: 1})]); return [kv.get_json("a"), kv.keys()]`, `[[{"by_day":{"2027-01-31":1}}],["a"]]`},
		{`return [map(abs, [-1]), {day: 1}]`, `[[1],{"2027-01-31":1}]`},
		{`d = {"a": 1}; return [d.keys(), d.values(), d.items(), range(1), collections.deque("x"), types.MappingProxyType(d), collections.ChainMap(d)]`,
			`[["a"],[1],[["a",1]],[0],["x"],{"a":1},{"a":1}]`},
		{`return [timedelta(minutes=1), pathlib.Path("a/b")]`, `[60.0,"a/b"]`},
		{`return {(1, 2): 3}`, `TypeError: a key of type tuple has no form in JSON`},
		{`return {day: bytearray(1)}`, `TypeError: a value of type bytearray has no form in JSON`},
		{`return datetime(2027, 1, 3, 16, 5).strftime("%-d.%_m.%Y %k|%l:%M%P %^a %#p %3d %e %%d %q März 5%")`, `"3. 1.2027 16| 4:05pm SUN pm 003  3 %d %q März 5%"`},
		{`import zoneinfo; zoneinfo.ZoneInfo("Europe/Berlin")`, `ZoneInfoNotFoundError: 'No time zone found with key Europe/Berlin: install the package tzdata`},
	})
}

func TestPythonHeadersAndText(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	host := func() Host {
		return newWeb(func(ctx context.Context, r *FetchRequest) (*FetchResponse, error) {
			u, err := url.Parse(r.URL)
			if err != nil || u.RawQuery == "" {
				return echoRequest(ctx, r)
			}
			header := [][2]string{{"content-type", u.Query().Get("type")}}
			return &FetchResponse{Status: 200, Header: header, Body: newBody(strings.NewReader(u.Query().Get("body")))}, nil
		})
	}
	wantPythonResults(t, `
import copy, json, pickle, urllib.parse
from claviger import fetch
def _served(kind, body): return fetch("https://a/?" + urllib.parse.urlencode({"type": kind, "body": body}))`, host, [][2]string{
		{`h = fetch("https://a/").headers; return [h["X-A"], h.get("X-a"), "X-A" in h, h.get("B", 1), h.get_all("X-A"), json.dumps(h, ensure_ascii=False)]`,
			`["1, ü","1, ü",true,1,["1","ü"],"{\"x-a\": \"1, ü\"}"]`},
		{`h = fetch("https://a/").headers; return [c["X-A"] for c in (h.copy(), copy.deepcopy(h), pickle.loads(pickle.dumps(h)))]`, `["1, ü","1, ü","1, ü"]`},
		{`h = fetch("https://a/").headers; h.update(B="2", C="3"); h.setdefault("B", "4"); del h["C"]; return [h.pop("X-A"), h]`, `["1, ü",{"b":"2"}]`},
		{`return fetch("https://a/", headers={"N": 1, "B": b"x", "No": None}, body=bytearray(b"y")).text()`, `"POST https://a/ follow [[n 1] [b x]] y"`},
		{`fetch("https://a/", body={"a": 1})`, `TypeError: body takes str or bytes, not dict`},
		{`return [_served('text/csv; Charset="ISO-8859-1"; a=b', b"\xfc").text(), _served("text/plain;charset=utf-16", "ü".encode("utf-16")).text()]`, `["ü","ü"]`},
		{`return [_served(t, b"\xef\xbb\xbfa\xfc").text() for t in ("text/plain", "a/b; charset=none", "a/b; charset=zlib")]`, "[\"a\ufffd\",\"a\ufffd\",\"a\ufffd\"]"},
		{`return [_served("application/json; charset=latin1", '"ü"'.encode(e)).json() for e in ("latin1", "utf-8")]`, `["ü","ü"]`},
	})
}

func TestPythonSocketErrorsSuggestFetch(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var cases [][2]string
	for _, attempt := range []string{
		`socket.socket()`, `socket.create_connection(("localhost", 1))`, `socket.gethostbyname("localhost")`, `smtplib.SMTP("localhost")`,
		`urllib.request.urlopen("http://localhost/")`, `urllib.request.urlopen("https://localhost/")`,
		`http.client.HTTPSConnection("localhost", timeout=1).request("GET", "/")`,
		`await asyncio.open_connection("localhost", 1)`, `await asyncio.open_connection("127.0.0.1", 1)`,
	} {
		cases = append(cases, [2]string{"try: " + attempt + "\nexcept OSError as e: return 'claviger.fetch' in str(e)", "true"})
	}
	wantPythonResults(t, "import asyncio, http.client, smtplib, socket, urllib.request", func() Host { return newHost() }, append(cases,
		[2]string{"try: import ssl\nexcept ImportError as e: return 'claviger.fetch' in str(e)", "true"},
		[2]string{"return socket.getfqdn()", `"localhost"`},
	))
}

// Python logs warnings and unhandled errors on its own. These lines name the file, but must not quote source text or values, which may be
// secret. "hunter2" stands for such a secret.
func TestPythonLogsNoSourceByItself(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadPythonCode(t, `
import asyncio, warnings
async def _fails(): int("hunter2")
class Broken:
    def __del__(self): int("hunter2")
def warning(): warnings.warn("old") # hunter2
def unawaited(): _fails() # hunter2
def destructor(): Broken()
async def task(): asyncio.create_task(_fails()); await asyncio.sleep(1)
async def callback(): asyncio.get_running_loop().call_soon(lambda text: int(text), "hunter2"); await asyncio.sleep(1)
`)
	for _, function := range p.Exports() {
		res, err := p.Call(t.Context(), function, []byte("[]"), newHost())
		log := ""
		for _, line := range res.Logs {
			log += line.Text
		}
		if err != nil || !strings.Contains(log, "main.py") || strings.Contains(log, "hunter2") {
			t.Errorf("%s logs %q, %v; want the file name without source text", function, log, err)
		}
	}
}

// The copy of Expat in CPython gets none of Debian's fixes, so the interpreter must have Debian's own package.
func TestPythonHasDebiansExpat(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	wantPythonResults(t, `
import pyexpat, xml.dom.minidom, xml.etree.ElementTree as tree
at_import = tree.fromstring("<a>1</a>").text`, func() Host { return newHost() }, [][2]string{
		{`return pyexpat.version_info >= (2, 9, 0)`, `true`},
		{`return [at_import, tree.fromstring('<a xmlns="n">é&amp;</a>').tag]`, `["1","{n}a"]`},
		{`return xml.dom.minidom.parseString('<!DOCTYPE a [<!ENTITY e "é">]><a>&e;</a>').lastChild.firstChild.data`, `"é"`},
	})
}
