package startcheck

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/cpu"
)

// restartWith runs the calling test again in a process that starts with this variable. It returns true in that process, and false in
// the original one, once the other has passed.
func restartWith(t *testing.T, variable string) bool {
	t.Helper()
	const childVariable = "STARTCHECK_TEST_CHILD"
	if os.Getenv(childVariable) != "" {
		return true
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"=1", variable)
	out, err := child.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("the test did not pass in a process with %s: %v\n%s", variable, err, out)
	}
	return false
}

func TestOrdinaryStartIsAccepted(t *testing.T) {
	t.Setenv("EDG_CWD", "/var/lib/clavigerd")
	t.Setenv("GODEBUG", "asyncpreemptoff=1,gctrace=0,netdns=go,http2client=0,tlsmlkem=1,http2debug=0")
	if err := Daemon(); err != nil {
		t.Errorf("Daemon() = %v, want no error", err)
	}
}

func TestMarkerCountsWithAnyValue(t *testing.T) {
	for _, value := range []string{"1", "0", "", "false"} {
		t.Setenv(marbleMarker, value)
		if err := Enclave(); !errors.Is(err, ErrMarbleRun) {
			t.Errorf("with the marker %q, Enclave() = %v, want ErrMarbleRun", value, err)
		}
	}
}

func TestMarkerOutlivesAClearedEnvironment(t *testing.T) {
	if !restartWith(t, marbleMarker+"=0") {
		return
	}
	os.Clearenv()
	if err := MarbleRun(); !errors.Is(err, ErrMarbleRun) {
		t.Errorf("MarbleRun() = %v, want ErrMarbleRun", err)
	}
	AllowMarbleRunUnsafe()
	if err := MarbleRun(); err != nil {
		t.Errorf("after AllowMarbleRunUnsafe, MarbleRun() = %v, want no error", err)
	}
}

// The host hides a processor feature from the Go runtime, to force AES in software. GODEBUG simulates that. Enclave must refuse to start
// even if the host then shows the feature to package cpu, as it can under Gramine.
func TestHiddenProcessorFeatures(t *testing.T) {
	features := map[string]*bool{"aes": &cpu.X86.HasAES, "pclmulqdq": &cpu.X86.HasPCLMULQDQ, "sse41": &cpu.X86.HasSSE41, "ssse3": &cpu.X86.HasSSSE3}
	var want error
	if runtime.GOARCH == "amd64" {
		want = ErrSoftwareAES
	}
	for name, reported := range features {
		t.Run(name, func(t *testing.T) {
			if !restartWith(t, "GODEBUG=cpu."+name+"=off") {
				return
			}
			if err := Enclave(); !errors.Is(err, want) {
				t.Errorf("hidden in every answer: Enclave() = %v, want %v", err, want)
			}
			*reported = true
			if err := Enclave(); !errors.Is(err, want) {
				t.Errorf("hidden only from the runtime: Enclave() = %v, want %v", err, want)
			}
		})
	}
}

func TestDaemonsRefuseUnsafeGoDebug(t *testing.T) {
	for _, settings := range []string{
		"http2debug=1", "gctrace=0,http2debug=2", "http2debug=2,http2debug=0", "netdns=http2debug=2", "xhttp2debug=2",
		"tlsmlkem=0", "tlsrsakex=1", "tls10server=1", "tlsunsafeekm=1", "rsa1024min=0", "cryptocustomrand=1",
		"x509negativeserial=1", "tlsofalaterrelease=1",
	} {
		if err := checkGoDebug(settings); !errors.Is(err, ErrGoDebug) {
			t.Errorf("checkGoDebug(%q) = %v, want ErrGoDebug", settings, err)
		}
	}
	t.Setenv("GODEBUG", "http2debug=2")
	if err := Daemon(); !errors.Is(err, ErrGoDebug) {
		t.Errorf("with GODEBUG=http2debug=2, Daemon() = %v, want ErrGoDebug", err)
	}
}
