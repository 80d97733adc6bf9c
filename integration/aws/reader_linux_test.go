package aws

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/claviger/claviger/internal/testing/imagetest"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// reader is a user who follows the page docs/how-to/aws.md, with an empty AWS account and a copy of the parts of the checkout that the
// page uses.
type reader struct {
	*cloud
	home       string
	lines      []string // the page's commands that have not run yet
	transcribe bool
}

// prepareHome sets up the reader's home directory. It copies no state or settings of a real deployment from the checkout. The file
// terraform.tfvars lacks its final newline on purpose.
const prepareHome = `mkdir -p deploy/aws examples/compose ~/.ssh
cp -R "$source"/deploy/aws/{*.tf,shop.yaml,hooks} deploy/aws
cp -R "$source"/examples/compose/{compose.yaml,image.conf,db,web} examples/compose
printf 'data_gib=20' >deploy/aws/terraform.tfvars
echo 'allow = guest.yaml' >>examples/compose/image.conf
echo "mkdir -p dist && ln -sfn '$programs' dist/linux-amd64" >deploy/release
chmod +x deploy/release
echo 1 >~/release
echo DB_PASSWORD=Jq4rT8xw >~/production.env
ssh-keygen -q -t ed25519 -N '' -C alice -f ~/.ssh/id_ed25519`

func newReader(t *testing.T) *reader {
	testtier.Release(t)
	if tools == "" {
		t.Skip("SKIPPED: the step aws of .ci/release runs this test; CLAVIGER_AWS_TOOLS names no folder with OpenTofu and moto")
	}
	t.Parallel()
	r := &reader{home: t.TempDir(), cloud: newCloud(t), lines: readPage(t)}
	source, err := filepath.Abs(checkout)
	must(t, err)
	must(t, os.Mkdir(r.home+"/claviger", 0o700))
	r.runAside(fmt.Sprintf("source=%q programs=%q\n%s", source, programs, prepareHome))
	mirror := fmt.Appendf(nil, "provider_installation {\n  filesystem_mirror { path = %q }\n}\n", tools+"/providers")
	must(t, os.WriteFile(r.home+"/.tofurc", mirror, 0o600))
	template := imagetest.UnifiedKernel(t, "quiet", strings.Repeat("H", 64)) // see testdata/reader/sudo
	must(t, os.WriteFile(r.home+"/template.efi", template, 0o600))
	r.serveRegistry()
	return r
}

// handlerTransport sends requests straight to a handler.
type handlerTransport struct{ http.Handler }

func (h handlerTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	if request.Body == nil {
		request.Body = http.NoBody
	}
	recorder := httptest.NewRecorder()
	h.ServeHTTP(recorder, request)
	response := recorder.Result()
	response.Request = request
	return response, nil
}

func (r *reader) serveRegistry() {
	handler := imagetest.NewRegistry()
	listener := r.hosts[readerAddress].listenTCP(r.t, "127.0.0.1:0")
	go http.Serve(listener, handler)
	image := imagetest.NewImage(r.t, v1.Config{Cmd: []string{"true"}})
	r.runAside(fmt.Sprintf("sed -i 's,^ *image: ,&%s/,' examples/compose/compose.yaml", listener.Addr()))
	for reference := range strings.FieldsSeq(r.runAside(`awk '$1 == "image:" { print $2 }' examples/compose/compose.yaml`)) {
		imagetest.Push(r.t, reference, image, remote.WithTransport(handlerTransport{handler}))
	}
}

// newShell prepares a shell of a user other than root, so that 'guest publish' calls sudo.
func (r *reader) newShell(line string) *exec.Cmd {
	const moto = "http://127.0.0.1:" + motoPort
	cmd := exec.Command("unshare", "--map-user=65534", "--map-group=65534", "bash", "-eo", "pipefail", "-c", line)
	cmd.Dir = r.home + "/claviger"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// For S3 Control, the provider puts the account's id before the endpoint's host. Only a proxy gets those requests.
	cmd.Env = append(r.baseEnvironment(r.home, r.testdata+"/reader:"+tools+"/bin:/usr/bin:/bin"), "AWS_ENDPOINT_URL="+moto, "HTTP_PROXY="+moto)
	cmd.Stdin = strings.NewReader(strings.Repeat("yes\n", 10000)) // OpenTofu reads 4 KiB for one answer
	if line == "aws configure" {
		cmd.Stdin = strings.NewReader("dummy\ndummy\nus-east-2\n\n")
	}
	return cmd
}

var (
	colorCode = regexp.MustCompile("\x1b\\[[0-9;]*m")
	// tofuDetails matches the attributes of a plan, and the progress of single resources.
	tofuDetails = regexp.MustCompile(`(?ms)^OpenTofu used the selected providers.*?^(Plan:)|^(?:data\.)?(?:aws|terraform)_[^\n]*: [^\n]*\n`)
)

// runLine runs a line of shell, and meanwhile keeps the machines in step with moto. It ends early if an instance cannot start, or
// if a security group blocks a connection. The latter is normal while OpenTofu creates or deletes the rules.
func (r *reader) runLine(line string) (output string, err error) {
	p := &processtest.Process{Cmd: r.newShell(line)}
	r.blocked.Store(nil)
	must(r.t, r.hosts[readerAddress].runInside(p.Start))
	for running := true; running && err == nil; {
		select {
		case <-p.Done():
			running = false
		case <-time.After(200 * time.Millisecond):
		}
		err = r.updateMachines()
		if blocked := r.blocked.Load(); blocked != nil && !strings.HasPrefix(line, "tofu ") {
			err = errors.Join(err, *blocked)
		}
	}
	p.Kill()
	output = tofuDetails.ReplaceAllString(colorCode.ReplaceAllString(p.Output(), ""), "$1")
	if err := errors.Join(err, p.Wait()); err != nil {
		return output, fmt.Errorf("%s: %w", line, err)
	}
	return output, nil
}

// runAside runs a command that is not on the page.
func (r *reader) runAside(line string) string {
	r.t.Helper()
	output, err := r.runLine(line)
	if err != nil {
		r.t.Fatalf("%v\n%s", err, output)
	}
	return output
}

// tryThrough types the page's next lines, up to and including the one that contains a text. It returns the last output.
func (r *reader) tryThrough(text string) (output string, err error) {
	r.t.Helper()
	for range indexOfLine(r.t, r.lines, text) + 1 {
		output, err = r.runLine(r.lines[0])
		if r.transcribe {
			fmt.Fprintf(r.t.Output(), "$ %s\n%s\n", r.lines[0], output)
		}
		if err != nil {
			return output, err
		}
		r.lines = r.lines[1:]
	}
	return output, nil
}

// typeThrough is like tryThrough, but all lines must succeed. It returns the last group of a pattern that the last output must match.
func (r *reader) typeThrough(text, pattern string) string {
	r.t.Helper()
	output, err := r.tryThrough(text)
	if err != nil {
		r.t.Fatalf("%v\n%s", err, output)
	}
	match := regexp.MustCompile(pattern).FindStringSubmatch(output)
	if match == nil {
		r.t.Fatalf("the command with %q does not print %q:\n%s", text, pattern, output)
	}
	return match[len(match)-1]
}
