package main

import (
	"bytes"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/cmd/claviger/internal/fn/download"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simnode"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) {
	commands := map[string]func(){"claviger": main, "clavigerd-sim": func() { cli.Main(simnode.Run) }}
	addCommands(commands)
	if commands[filepath.Base(os.Args[0])] == nil { // scripts start this binary under such a name
		testtier.AtOnce(4)
		debug.SetGCPercent(400) // thousands of short commands run in this process, and spend half their time on garbage
	}
	testscript.Main(harnessedTests{m}, commands)
}

// harnessedTests makes testscript.Main call harness.Run, but only when this binary runs the tests and not one of the commands.
type harnessedTests struct{ m *testing.M }

func (h harnessedTests) Run() int { return harness.Run(h.m) }

// TestScripts runs the scripts in testdata/script, which use the command line with valid and invalid input.
func TestScripts(t *testing.T) {
	t.Parallel()
	cache, shadow := cacheWithEngine(t), t.TempDir()
	// An empty file cannot be executed, and hides a claviger-guest that is installed on this machine.
	if err := os.WriteFile(filepath.Join(shadow, "claviger-guest"), nil, 0o700); err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{
		Dir: filepath.Join("testdata", "script"),
		Setup: func(env *testscript.Env) error {
			env.Setenv("XDG_CACHE_HOME", cache)
			env.Setenv("PATH", shadow+string(os.PathListSeparator)+env.Getenv("PATH"))
			env.Setenv(download.MirrorVariable, "off")
			env.Setenv("REPOSITORY", filepath.Dir(docs))
			env.Values["t"] = env.T()
			return nil
		},
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"evidence": mintEvidence, "mangle": mangleFile, "json": checkJSON, "code": checkCode,
			"freeport": freePort, "simports": simPorts,
			"await": awaitFile, "awaitport": awaitPort, "awaithost": awaitHost, "awaitout": awaitOut, "samekey": sameKey,
			"makestore": makeStore, "damage": damageStore, "constraint": constraintOf, "strictly": setSecureConstraint, "nodeof": nodeOf, "agematch": ageMatch, "guide": extractGuideScript,
			"simquote": simQuote, "sshkey": sshKey, "sshsign": sshSignFile, "jsonfield": jsonField, "tokennonce": tokenNonce, "jwtlib": jwtLibrary, "line": setFromFile, "today": setDate, "blank": writeBlankDisk,
			"long": longTier, "python": withPython, "pythonmirror": withPythonMirror,
		},
		Condition: func(name string) (bool, error) {
			if name != "cryptsetup" {
				return false, fmt.Errorf("no condition %q", name)
			}
			return withoutDisks() == "", nil
		},
	})
}

// cacheWithEngine returns a cache directory for scripts, which have no home directory. It links to this user's compiled JavaScript engine,
// which saves a second of processor time for each cluster that a script starts.
func cacheWithEngine(t testing.TB) string {
	t.Helper()
	cache, code := t.TempDir(), engine.KeptCode()
	if code == "" {
		return cache
	}
	place := filepath.Join(cache, "claviger", "engine")
	if err := errors.Join(os.MkdirAll(code, 0o700), os.Mkdir(filepath.Dir(place), 0o700), os.Symlink(code, place)); err != nil {
		t.Log(err) // the scripts then compile the engine themselves
	}
	return cache
}

// withPython is "python", which gives a script the interpreter, or skips it.
func withPython(ts *testscript.TestScript, _ bool, _ []string) {
	ts.Setenv(python.Variable, pythontest.Folder(ts.Value("t").(testing.TB)))
}

// withPythonMirror is "pythonmirror", which gives a script a cache without an interpreter, and a server that has one.
func withPythonMirror(ts *testscript.TestScript, _ bool, _ []string) {
	t := ts.Value("t").(testing.TB)
	archive := pythontest.Archive(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(archive) }))
	ts.Defer(server.Close)
	ts.Setenv(download.MirrorVariable, server.URL)
	ts.Setenv(python.Variable, "")
	ts.Setenv("XDG_CACHE_HOME", cacheWithEngine(t))
}

// longTier is "long", which puts a script into the long tier.
func longTier(ts *testscript.TestScript, _ bool, _ []string) {
	testtier.Long(ts.Value("t").(testing.TB))
}

// setFromFile is "line FILE NAME", which sets a variable to the trimmed content of a file, such as stdout.
func setFromFile(ts *testscript.TestScript, _ bool, args []string) {
	ts.Setenv(args[1], strings.TrimSpace(ts.ReadFile(args[0])))
}

// writeBlankDisk is "blank FILE MIB [OFFSET TEXT]", which writes a disk image of zeros, with an optional text at an offset.
func writeBlankDisk(ts *testscript.TestScript, _ bool, args []string) {
	size, err := strconv.Atoi(args[1])
	ts.Check(err)
	raw := make([]byte, size<<20)
	if len(args) > 2 {
		at, err := strconv.Atoi(args[2])
		ts.Check(err)
		copy(raw[at:], args[3])
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), raw, 0o600))
}

// pkiStart is when the scripts' simulated PKI becomes valid. They verify evidence on the following days.
var pkiStart = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)

// mintEvidence is "evidence DIR sgx|tdx [STATUS|debug]", which writes a quote of a simulated platform and its collateral, as files and as bundle.
func mintEvidence(ts *testscript.TestScript, _ bool, args []string) {
	dir := ts.MkAbs(args[0])
	ts.Check(os.MkdirAll(dir, 0o700))
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: pkiStart})
	ts.Check(err)
	config, debug := simpki.PlatformConfig{Name: "script"}, false
	if len(args) > 2 {
		if debug = args[2] == "debug"; !debug {
			config.TCB = attest.Status(args[2])
		}
	}
	platform, err := pki.Platform(config)
	ts.Check(err)
	quote := mintQuote(ts, platform, args[1], debug)
	c, err := pki.Collateral(attest.TEE(args[1]), platform.FMSPC(), pkiStart.Add(36*time.Hour))
	ts.Check(err)
	bundle, err := c.Marshal()
	ts.Check(err)
	for name, raw := range map[string][]byte{
		"quote.bin": quote, "tcb.json": c.TCBInfo, "qe.json": c.QEIdentity, "pck.der": c.PCKCRL, "root.der": c.RootCRL,
		"chain.pem": c.TCBSigningChain, "bundle.json": bundle,
		"root.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pki.RootCertificate()}),
		"root.pub": publicPEM(ts, pki.Root()),
	} {
		ts.Check(os.WriteFile(filepath.Join(dir, name), raw, 0o600))
	}
}

func publicPEM(ts *testscript.TestScript, root attest.Root) []byte {
	der, err := x509.MarshalPKIXPublicKey(root.Key)
	ts.Check(err)
	return pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
}

func mintQuote(ts *testscript.TestScript, platform *simpki.Platform, tee string, debug bool) []byte {
	var quote []byte
	var err error
	switch tee {
	case "sgx":
		r := sgx.Report{ISVProdID: 7, ISVSVN: 3, MREnclave: [32]byte{0xee}, MRSigner: [32]byte{0x51}}
		r.Attributes[0] = 0x05 // INIT and MODE64BIT
		if debug {
			r.Attributes[0] |= 0x02
		}
		quote, err = platform.QuoteSGX(r)
	case "tdx":
		b := tdx.Body{MRTD: [48]byte{0x7d}}
		b.RTMR[1], b.RTMR[2] = [48]byte{0x71}, [48]byte{0x72}
		b.TDAttributes[3] = 0x10 // SEPT_VE_DISABLE
		if debug {
			b.TDAttributes[0] = 0x01
		}
		quote, err = platform.QuoteTDX(b)
	default:
		ts.Fatalf("no TEE %q", tee)
	}
	ts.Check(err)
	return quote
}

// mangleFile OP FROM TO [ARG]: truncate to ARG bytes, append ARG (hex), flip the byte at offset ARG, grow to ARG bytes, or
// replace text ARG with ARG2.
func mangleFile(ts *testscript.TestScript, _ bool, args []string) {
	raw, err := os.ReadFile(ts.MkAbs(args[1]))
	ts.Check(err)
	switch args[0] {
	case "truncate":
		n, err := strconv.Atoi(args[3])
		ts.Check(err)
		raw = raw[:n]
	case "append":
		more, err := hex.DecodeString(args[3])
		ts.Check(err)
		raw = append(raw, more...)
	case "flip":
		n, err := strconv.Atoi(args[3])
		ts.Check(err)
		raw[n] ^= 1
	case "grow":
		n, err := strconv.Atoi(args[3])
		ts.Check(err)
		raw = append(raw, make([]byte, n-len(raw))...)
	case "replace":
		if !bytes.Contains(raw, []byte(args[3])) {
			ts.Fatalf("%s does not contain %q", args[1], args[3])
		}
		raw = bytes.Replace(raw, []byte(args[3]), []byte(args[4]), 1)
	default:
		ts.Fatalf("no operation %q", args[0])
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[2]), raw, 0o600))
}

// checkJSON stdout|stderr KEY VALUE compares one top-level value of the only JSON line; ! json … KEY wants it absent.
func checkJSON(ts *testscript.TestScript, neg bool, args []string) {
	var doc map[string]json.RawMessage
	ts.Check(json.Unmarshal([]byte(ts.ReadFile(args[0])), &doc))
	got, present := doc[args[1]]
	if neg {
		if present {
			ts.Fatalf("%s is %s, want it absent", args[1], got)
		}
		return
	}
	if text := string(bytes.Trim(got, `"`)); text != args[2] {
		ts.Fatalf("%s is %q, want %q", args[1], text, args[2])
	}
}

// checkCode N COMMAND… runs the command, wants exactly the exit code N, and leaves its output for stdout and stderr.
func checkCode(ts *testscript.TestScript, _ bool, args []string) {
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !ok {
			ts.Fatalf("run %s: %v", args[1], err)
		}
		got = exit.ExitCode()
	}
	if got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
}
