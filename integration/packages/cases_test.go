//go:build linux

package packages

import (
	"bytes"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"filippo.io/age"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var languages = append([]string{"go"}, packageLanguages...)

// scene is what a case works with.
type scene struct {
	*driver
	other       *driver // in Go, so each language must agree with it
	policy      string
	state, path string // new in each case
}

var cases = map[string]func(*testing.T, *scene){
	"blobs": func(t *testing.T, s *scene) {
		s.want("", "ready")
		for _, data := range []string{"", "two \xff chairs"} {
			s.other.want(data, "unseal", s.call("seal", data, data), data)
			s.want(data, "unseal", s.other.call("seal", data, data), data)
		}
		blob := s.call("seal", "two chairs", "row 7")
		s.want("false", "outdated", blob)
		s.wantCode("damaged", "unseal", blob, "row 8")
		s.wantCode("damaged", "unseal", blob[:len(blob)-1], "row 7")
		s.wantCode("format", "unseal", "", "row 7")
		s.wantCode("format", "outdated", "garbage")
	},
	"streams": func(t *testing.T, s *scene) {
		for _, size := range []int{0, 1, 64 << 10, 64<<10 + 1<<20, 3<<19 + 1} {
			data := strings.Repeat("0123456", size/7+1)[:size]
			s.other.want(data, "unseal", s.call("seal-stream", data, "video"), "video")
			blob := s.other.call("seal", data, "video")
			s.want(data, "unseal-stream", blob, "video")
			s.wantCode("damaged", "unseal-stream", blob[:len(blob)-1], "video")
		}
		s.wantCode("format", "unseal-stream", "", "video")
	},
	"keys": func(t *testing.T, s *scene) {
		for _, name := range []string{"db", "a/b?c=%41#d", "..", "a//../b"} {
			s.want(s.other.call("key", name, "1"), "key", name, "1")
		}
		s.wantCode("key_version", "key", "db", "9")
		s.wantCode("bad_request", "key", "db", "0")
		s.wantCode("bad_request", "key", "", "1")
		s.wantCode("bad_request", "key", "größe", "1")
	},
	"tokens": func(t *testing.T, s *scene) {
		const challenge = "0123456789abcdef"
		parts := strings.Split(s.call("token", "billing.example", challenge, "data"), ".")
		claims := must(base64.RawURLEncoding.DecodeString(parts[1]))(t)
		reportData := sha512.Sum512([]byte("claviger/token/v1:billing.example\n" + challenge + "\ndata"))
		if !strings.Contains(string(claims), fmt.Sprintf("%x", reportData)) {
			t.Errorf("the claims do not bind the three arguments: %s", claims)
		}
		s.wantCode("bad_request", "token", "billing.example", challenge+"\n", "")
		s.wantCode("bad_request", "token", " billing.example", challenge, "")
	},
	"key pairs": func(t *testing.T, s *scene) {
		address := s.policy + "/test/inbox"
		s.want(s.other.call("recipient", "inbox"), "recipient", address)
		s.other.want("order", "decrypt", "inbox", s.call("encrypt", address, "order"))
		file := s.other.call("encrypt", "inbox", "order")
		s.want("order", "decrypt", "inbox", file)
		s.wantCode("foreign", "decrypt", "outbox", file)
		s.wantCode("damaged", "decrypt", "inbox", file+"x")
		s.wantCode("format", "decrypt", "inbox", "garbage")
		s.wantCode("bad_request", "encrypt", "a/b", "order")
		s.want(s.other.call("sign", "receipts", `{"größe": "€"}`), "sign", "receipts", `{"größe": "€"}`)
		var sets [2]map[string]any
		for i, d := range []*driver{s.driver, s.other} {
			if err := json.Unmarshal([]byte(d.call("jwks", "receipts")), &sets[i]); err != nil {
				t.Fatal(err)
			}
		}
		if !reflect.DeepEqual(sets[0], sets[1]) {
			t.Errorf("the JWK Set is %v, and in Go %v", sets[0], sets[1])
		}
	},
	"a state refuses a rollback": func(t *testing.T, s *scene) {
		s.want("", "read", s.state, s.path)
		s.want("a", "append", s.state, s.path, "a")
		old := string(must(os.ReadFile(s.path))(t))
		s.wantCode("own", "append", s.state, s.path, "fail")
		s.other.want("ab", "append", s.state, s.path, "b")
		s.want("ab", "read", s.state, s.path)
		s.wantCode("foreign", "read", s.state+"2", s.path)
		s.wantCode("stale", "read", s.state, s.path+".missing")
		writeFile(t, s.path, old)
		s.wantCode("stale", "read", s.state, s.path)
		s.wantCode("stale", "append", s.state, s.path, "c")
	},
	"a state stays behind its link": func(t *testing.T, s *scene) {
		link := filepath.Join(t.TempDir(), "link")
		if err := os.Symlink(must(filepath.Rel(filepath.Dir(link), s.path))(t), link); err != nil {
			t.Fatal(err)
		}
		s.want("a", "append", s.state, link, "a")
		s.want("ab", "append", s.state, link, "b")
		s.other.want("ab", "read", s.state, s.path)
		must(os.Stat(s.path + ".lock"))(t)
	},
	"another writer is faster": func(t *testing.T, s *scene) {
		s.onceAt("loaded", func() { s.other.call("append", s.state, s.path, "a") })
		s.want("ab", "append", s.state, s.path, "b")
		s.onceAt("replacing", func() { s.other.call("append", s.state, s.path, "c") })
		s.want("abcd", "append", s.state, s.path, "d")
	},
	"an overtaken update is not repeated": func(t *testing.T, s *scene) {
		s.onceAt("replaced", func() { s.other.call("append", s.state, s.path, "b") })
		s.want("a", "append", s.state, s.path, "a")
		s.onceAt("replaced", func() {
			s.other.call("append", s.state, s.path, "d")
			s.other.call("append", s.state, s.path, "e")
		})
		s.wantCode("overtaken", "append", s.state, s.path, "c")
		s.want("abcde", "read", s.state, s.path)
	},
	"a store that never replaces causes no endless loop": func(t *testing.T, s *scene) {
		s.onStep = func(step string) bool { return step != "replacing" }
		s.wantCode("bad_request", "append", s.state, s.path, "a")
	},
}

func TestCases(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := startSite(t)
	other := site.startDriver(t, "go")
	for _, language := range languages {
		d := site.startDriver(t, language)
		for name, run := range cases {
			t.Run(language+"/"+name, func(t *testing.T) {
				d.t, d.onStep, other.t = t, nil, t
				run(t, &scene{d, other, site.getenv("CLAVIGER_DEV_POLICY"), t.Name(), filepath.Join(t.TempDir(), "state")})
			})
		}
	}
}

// Go's Identity hides the private key, so the packages' text is compared with it by what it opens.
func TestIdentityOpensLargeFiles(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := startSite(t)
	data := strings.Repeat("x", 17<<20)
	var file bytes.Buffer
	w := must(age.Encrypt(&file, must(age.ParseX25519Recipient(site.startDriver(t, "go").call("recipient", "inbox")))(t)))(t)
	must(io.WriteString(w, data))(t)
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	site.run(`claviger key rotate dev/test --key "$CLAVIGER_DEV_KEY"`)
	for _, language := range packageLanguages {
		d := site.startDriver(t, language)
		open := func(key, version string) (io.Reader, error) {
			return age.Decrypt(bytes.NewReader(file.Bytes()), must(age.ParseX25519Identity(d.call("identity", key, version)))(t))
		}
		if got := must(io.ReadAll(must(open("inbox", "1"))(t)))(t); string(got) != data {
			t.Errorf("%s: the identity has opened %d other bytes", language, len(got))
		}
		for key, version := range map[string]string{"inbox": "2", "outbox": "1"} {
			if _, err := open(key, version); err == nil {
				t.Errorf("%s: version %s of %s opens the file", language, version, key)
			}
		}
		d.wantCode("key_version", "identity", "inbox", "3")
		d.wantCode("bad_request", "identity", "inbox", "0")
		d.wantCode("bad_request", "identity", "", "1")
	}
}

func TestRotationAndDisabling(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := startSite(t)
	var drivers []*driver
	for _, language := range languages {
		drivers = append(drivers, site.startDriver(t, language))
	}
	blob := drivers[0].call("seal", "data", "")
	awaitAll := func(want string, args ...string) {
		for _, d := range drivers {
			harness.Eventually(t, func() error {
				if r := d.send(args); string(r.Result)+r.Code != want {
					return fmt.Errorf("%s: %s gives %+v, want %s", d.language, args[0], r, want)
				}
				return nil
			})
		}
	}
	site.run(`claviger key rotate dev/test --key "$CLAVIGER_DEV_KEY"`)
	awaitAll("true", "outdated", blob)
	awaitAll("data", "unseal", blob, "")
	site.run(`claviger key disable dev/test --key-version 1 --key "$CLAVIGER_DEV_KEY"`)
	awaitAll("key_version", "unseal", blob, "")
}

// Goroutines, two Node processes, and the threads of forked Python workers share one file.
func TestNoUpdateIsLostOrRepeated(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site := startSite(t)
	path := filepath.Join(t.TempDir(), "state")
	var want []string
	var writes []func()
	for i, language := range append([]string{"node"}, languages...) {
		d := site.startDriver(t, language)
		d.call("ready")
		var words []string
		for n := range 24 {
			words = append(words, fmt.Sprintf("%d-%d", i, n))
		}
		want = append(want, words...)
		writes = append(writes, func() { d.wantCode("", "append-at-once", "shared", path, strings.Join(words, " ")) })
	}
	var writers sync.WaitGroup
	for _, write := range writes {
		writers.Go(write)
	}
	writers.Wait()
	got := strings.Fields(site.startDriver(t, "go").call("read", "shared", path))
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("the state has %q, want %q", got, want)
	}
}
