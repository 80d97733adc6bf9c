// Package fn has 'claviger fn': write, test, deploy and call confidential functions.
package fn

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// Command returns the group with all its commands.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("fn", "Create, test, deploy and call confidential functions",
		fnInitCommand(s), fnBuildCommand(s), fnTestCommand(s), fnHashCommand(s), fnDeployCommand(s), fnMoveCommand(s), fnCallCommand(s), fnFetchCommand(s), fnProxyCommand(s), fnResultCommand(s),
		fnKeyCommand(s), fnSecretCommand(s), fnListCommand(s), fnLogsCommand(s), fnDeleteCommand(s))
}

// The files of a project directory.
const (
	projectFile    = "project.yaml"
	deploymentFile = "deployment.json"
)

// fnProject is project.yaml: what the owner decides.
type fnProject struct {
	Project string `yaml:"project"` // name; with the owner's key it makes the project's id
	Bundle  string `yaml:"bundle"`  // JavaScript file; one without imports is deployed as it is
	Entry   string `yaml:"entry"`   // in place of Bundle: TypeScript or JavaScript file that a bundle is built from
	Minify  bool   `yaml:"minify"`  // what is built has short names and no spaces
	Python  string `yaml:"python"`  // with an Entry in Python: the SHA-256 of its interpreter; default the installed one
	Owner   string `yaml:"owner"`   // file with the owner's ed25519 seed, 64 hex digits; whoever has it can deploy
	Runtime string `yaml:"runtime"` // constraint of the function runtime that may run it
	Host    string `yaml:"host"`    // URL of the function host; not trusted

	fnSettings `yaml:",inline"`
	fnWorker   `yaml:",inline"`

	written string         // Host, as the file has it
	reread  *config.Reread // set where releases up to 9879491 have read another name
}

// fnDeployment is deployment.json: what callers pin. It keeps to the rules of package statefile.
type fnDeployment struct {
	Project   string `json:"project"`
	ProjectID string `json:"project_id"`
	CodeHash  string `json:"code_hash"`
	Runtime   string `json:"runtime"`
	Sequence  uint64 `json:"sequence"`
	// KeyVersion is the least version of the runtime's key that browsers take from a host, after a rotation.
	KeyVersion uint64 `json:"key_version,omitempty"`

	// What the owner promises about the data that functions store, if there is a promise: as in project.yaml, and whose data the
	// code may have taken over.
	Data      string   `json:"data,omitempty"`
	Continues []string `json:"continues,omitempty"`
	Arguments int64    `json:"arguments,omitempty"` // the most bytes of a call's, if not the usual
	Logs      string   `json:"logs,omitempty"`      // owner: the owner reads what calls log; leave it out not to agree

	rest statefile.Rest // of the file
}

// storedDeployment is the form of the file.
type storedDeployment fnDeployment

// UnmarshalJSON implements json.Unmarshaler.
func (d *storedDeployment) UnmarshalJSON(raw []byte) (err error) {
	d.rest, err = statefile.Split(raw, (*fnDeployment)(d))
	return err
}

// MarshalJSON implements json.Marshaler.
func (d *storedDeployment) MarshalJSON() ([]byte, error) { return d.rest.Join((*fnDeployment)(d)) }

// fnFlags are what deploy and call share.
type fnFlags struct {
	cluster connect.Flags
	dir     string
	host    string
	envFile string // with the secrets of local runs
	local   bool   // the code runs only in this process

	registered bool // of calls: see functions.Target
	keyed      bool // calls have a key

	deployed functions.CodeHash // that calls pin; zero in other commands
}

func (f *fnFlags) register(s *cli.Streams, cmd *cobra.Command) {
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.dir, "dir", ".", "project `directory`")
	cmd.Flags().StringVar(&f.host, "host", "", "`URL` of the function host; default taken from "+projectFile+", or "+DefaultHost)
}

// again returns the flags by which another command means the same project and cluster, with a space in front.
func (f *fnFlags) again() (flags string) {
	for _, flag := range []struct{ name, value, without string }{
		{"dir", f.dir, "."}, {"sim", f.cluster.Sim, ""}, {"cluster", f.cluster.Cluster, ""}, {"host", redact.URL(f.host), ""},
	} {
		if flag.value != flag.without {
			flags += " --" + flag.name + " " + shellWord(flag.value)
		}
	}
	return flags
}

// shellWord writes a word as a shell reads it.
func shellWord(word string) string { return remedy.Path(cli.Plain(word)) }

// project reads project.yaml.
func (f *fnFlags) project() (*fnProject, error) {
	name := filepath.Join(f.dir, projectFile)
	p, reread, err := config.Load[fnProject](name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s does not exist; 'claviger fn init DIR' starts a project", name)
	}
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	c, err := userinput.ParseConstraint(name+": runtime", p.Runtime)
	if err != nil {
		return nil, err
	}
	p.Runtime = c.String()
	if i := slices.IndexFunc(reread, func(r config.Reread) bool { return r.Key == "project" }); i >= 0 {
		p.reread = &reread[i]
	}
	p.written = p.Host
	if f.host != "" {
		p.Host = f.host
	}
	if p.Host == "" || p.Project == "" {
		return nil, cli.Usagef("%s: project and host are needed", name)
	}
	where := name + ": host"
	if f.host != "" {
		where = "--host"
	}
	if err := hostURL(where, p.Host); err != nil {
		return nil, err
	}
	return &p, nil
}

// source reads the project with what the owner signs: its code, which is built if need be, and the settings.
func (f *fnFlags) source(s *cli.Streams) (*fnProject, *fnCode, functions.Settings, error) {
	p, err := f.project()
	if err != nil {
		return nil, nil, functions.Settings{}, err
	}
	settings, err := p.signed(filepath.Join(f.dir, projectFile))
	if err != nil {
		return nil, nil, settings, err
	}
	if name := filepath.Join(f.dir, projectFile); p.Data == "" && !s.JSON && config.Lines(name)["data"] != 0 { // releases accept it
		fmt.Fprintf(s.Err, "%s: data is empty, which means project: all later code of the project can read the data\n", cli.Plain(name))
	}
	code, err := f.code(s, p)
	return p, code, settings, err
}

// runtimeKey asks the cluster for the public key that sealed calls go to: only a runtime that satisfies the constraint can
// get the private half. It does not come from the function host, which could answer with a key of its own.
func (f *fnFlags) runtimeKey(ctx context.Context, host, runtime string) (reply api.PublicKeyReply, err error) {
	t, err := f.cluster.Open()
	if err != nil {
		return reply, err
	}
	if err := t.MaySend(host); err != nil {
		return reply, err
	}
	c, err := t.Client(nil)
	if err != nil {
		return reply, err
	}
	defer c.Close()
	defer connect.Patiently(f.cluster.Streams, "the cluster to answer", f.cluster.Timeout)()
	if reply, err = c.PublicKey(ctx, functions.KeyRequest(runtime)); err != nil {
		return reply, fmt.Errorf("the cluster did not return the runtime's key: %w", connect.Unreached(err))
	}
	return reply, nil
}

// client returns a client of functions on a host. The target lacks the runtime's key.
func (f *fnFlags) client(ctx context.Context, host string, to functions.Target) (*functions.Client, error) {
	u, err := url.Parse(host)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
		return nil, cli.Usagef("the function host %q is not a valid URL: write http:// or https:// before it, as in %s", redact.URL(host), DefaultHost)
	}
	key, err := f.runtimeKey(ctx, host, to.Runtime)
	if err != nil {
		return nil, err
	}
	to.RuntimeKey, to.KeyVersion = key.PublicKey, key.Version.Counter
	asked := time.Now() // the Client asks one question at a time
	return &functions.Client{
		Endpoint: host, Target: to, Once: true, HTTP: &http.Client{Transport: patientHost{&f.cluster, http.DefaultTransport}},
		AskKey: func(ctx context.Context) (api.PublicKeyReply, error) {
			if time.Since(asked) < time.Second { // the Client asks before its first request; a second question means that the key has failed
				asked = time.Time{}
				return key, nil
			}
			return f.runtimeKey(ctx, host, to.Runtime)
		},
	}, nil
}

// callee returns the host to call. Callers have deployment.json, and project.yaml only if they are the owner.
func (f *fnFlags) callee() (host string, err error) {
	if f.host != "" {
		return f.host, hostURL("--host", f.host)
	}
	if _, err := os.Stat(filepath.Join(f.dir, projectFile)); errors.Is(err, fs.ErrNotExist) {
		return DefaultHost, nil
	}
	p, err := f.project()
	if err != nil {
		return "", err
	}
	return p.Host, nil
}
