// Package fn implements 'claviger fn', the commands that create, test, deploy and call confidential functions.
package fn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// Command returns the command group 'claviger fn'.
func Command(s *cli.Streams) *cobra.Command {
	return cli.Group("fn", "Create, test, deploy and call confidential functions",
		fnInitCommand(s), fnBuildCommand(s), fnTestCommand(s), fnHashCommand(s), fnDeployCommand(s), fnMoveCommand(s),
		fnCallCommand(s), fnFetchCommand(s), fnProxyCommand(s), fnResultCommand(s),
		fnKeyCommand(s), fnSecretCommand(s), fnListCommand(s), fnLogsCommand(s), fnTraceCommand(s), fnDeleteCommand(s))
}

// The files of a project directory.
const (
	projectFile    = "project.yaml"
	deploymentFile = "deployment.json"
)

// fnProject is the content of project.yaml, the configuration that the project's owner writes.
type fnProject struct {
	Project string `yaml:"project"` // the name; the project's ID is derived from it and the owner's key
	Bundle  string `yaml:"bundle"`  // a prebuilt JavaScript or WebAssembly file; JavaScript with imports is built first
	Entry   string `yaml:"entry"`   // instead of Bundle: the TypeScript, JavaScript or Python file to build from
	Minify  bool   `yaml:"minify"`  // minify the built code
	Python  string `yaml:"python"`  // the SHA-256 of the interpreter for a Python Entry; default the installed one
	Owner   string `yaml:"owner"`   // the file with the owner's Ed25519 seed (64 hex digits), which authorises deployments
	Runtime string `yaml:"runtime"` // the constraint that the function runtime must satisfy
	Host    string `yaml:"host"`    // the URL of the function host, which is not trusted

	fnSettings `yaml:",inline"`
	fnWorker   `yaml:",inline"`

	hostInFile string         // Host before --host overrides it
	reread     *config.Reread // set if release 0.1.0 parsed Project as a different name; see checkName
}

// fnDeployment is the content of deployment.json, the values that callers pin. The file follows the compatibility rules
// of package statefile.
type fnDeployment struct {
	Project   string `json:"project"`
	ProjectID string `json:"project_id"`
	CodeHash  string `json:"code_hash"`
	Runtime   string `json:"runtime"`
	Sequence  uint64 `json:"sequence"`
	// MinEpoch is the cluster's epoch at the deployment, unless that is the first. Callers refuse a key from an earlier one.
	MinEpoch uint64 `json:"min_epoch,omitempty"`

	// Data and Continues are set if the owner restricts which code can read the stored data. Data is as in
	// project.yaml. Continues lists the code versions whose data this code may have taken over.
	Data      string   `json:"data,omitempty"`
	Continues []string `json:"continues,omitempty"`
	Arguments int64    `json:"arguments,omitempty"` // the maximum size of a call's arguments in bytes, if it is not the default
	Logs      string   `json:"logs,omitempty"`      // "owner" lets the owner read the logs of calls; a caller removes it to opt out

	rest statefile.Rest // the fields of the file that this release does not know
}

// storedDeployment is fnDeployment with a JSON encoding that preserves unknown fields.
type storedDeployment fnDeployment

// UnmarshalJSON implements json.Unmarshaler.
func (d *storedDeployment) UnmarshalJSON(raw []byte) (err error) {
	d.rest, err = statefile.Split(raw, (*fnDeployment)(d))
	return err
}

// MarshalJSON implements json.Marshaler.
func (d *storedDeployment) MarshalJSON() ([]byte, error) { return d.rest.Join((*fnDeployment)(d)) }

// fnFlags holds the flags and the state that the fn commands share.
type fnFlags struct {
	cluster connect.Flags
	dir     string
	host    string
	envFile string // the .env file with the secrets for local runs
	local   bool   // the code runs only in this process

	registered   bool // the cluster confirms the state for each call; see client.Target
	hasCallerKey bool // the user has chosen a caller key with --key

	deployedHash client.CodeHash // the code hash that calls pin; zero in commands that make no calls
}

func (f *fnFlags) registerFlags(s *cli.Streams, cmd *cobra.Command) {
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.dir, "dir", ".", "project `directory`")
	cmd.Flags().StringVar(&f.host, "host", "", "`URL` of the function host; default taken from "+projectFile+", or "+fnsettings.DefaultHost)
}

// repeatFlags returns the flags that select the same project, cluster and host, for use in a suggested command. Each
// flag is preceded by a space.
func (f *fnFlags) repeatFlags() (flags string) {
	for _, flag := range []struct{ name, value, defaultValue string }{
		{"dir", f.dir, "."},
		{"sim", f.cluster.Sim, ""},
		{"cluster", f.cluster.Cluster, ""},
		{"host", redact.URL(f.host), ""},
	} {
		if flag.value != flag.defaultValue {
			flags += " --" + flag.name + " " + shellWord(flag.value)
		}
	}
	return flags
}

// shellWord quotes word so that it can be pasted into a shell.
func shellWord(word string) string { return remedy.Path(cli.Plain(word)) }

// loadProject reads and validates project.yaml. The flag --host overrides the host in the file.
func (f *fnFlags) loadProject() (*fnProject, error) {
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

	p.hostInFile = p.Host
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
	if err := checkHostURL(where, p.Host); err != nil {
		return nil, err
	}
	return &p, nil
}

// loadSource returns the project and the two things that its owner signs: the code, which is built if necessary, and
// the settings.
func (f *fnFlags) loadSource(s *cli.Streams) (*fnProject, *fnCode, client.Settings, error) {
	p, err := f.loadProject()
	if err != nil {
		return nil, nil, client.Settings{}, err
	}
	name := filepath.Join(f.dir, projectFile)
	settings, err := p.toSettings(name)
	if err != nil {
		return nil, nil, settings, err
	}
	// A key "data" without a value gets only a warning, because earlier releases accept it.
	if p.Data == "" && !s.JSON && config.Lines(name)["data"] != 0 { // the file has a line with that key
		fmt.Fprintf(s.Err, "%s: data is empty, which means project: all later code of the project can read the data\n", cli.Plain(name))
	}
	code, err := f.loadCode(s, p)
	return p, code, settings, err
}

// runtimeKey asks the cluster for the public key with which calls are encrypted. Only a runtime that satisfies the
// constraint can obtain the private key. The function host is not asked, because it could answer with a key of its own.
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

	stopNotice := connect.Patiently(f.cluster.Streams, "the cluster to answer", f.cluster.Timeout)
	defer stopNotice()
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	ctx = exchange.WithFailureObserver(ctx, func(err error) {
		if refusal.RepairOf(err) == refusal.Reopening { // that takes people, so waiting would not help
			giveUp(err)
		}
	})
	request := client.KeyRequest(runtime)
	_, _ = rand.Read(request.Nonce[:]) // never fails
	reply, err = c.PublicKey(ctx, request)
	if closed := context.Cause(ctx); err != nil && refusal.RepairOf(closed) == refusal.Reopening {
		return reply, outcomeError{fmt.Errorf("nothing was sent to the function host: %w", closed), client.OutcomeNotHappened}
	}
	if err != nil {
		return reply, fmt.Errorf("the cluster did not return the runtime's key: %w", connect.Unreached(err))
	}
	return reply, nil
}

// newClient returns a client for the function host. It obtains the runtime's key from the cluster and adds it to the
// target.
func (f *fnFlags) newClient(ctx context.Context, host string, to client.Target) (*client.Client, error) {
	if !isHTTPURL(host) {
		return nil, cli.Usagef("the function host %q is not a valid URL: write http:// or https:// before it, as in %s", redact.URL(host), fnsettings.DefaultHost)
	}
	key, err := f.runtimeKey(ctx, host, to.Runtime)
	if err != nil {
		return nil, err
	}
	if err := to.CheckEpoch(key.Epoch); err != nil {
		return nil, outcomeError{err, client.OutcomeNotHappened}
	}
	to.MinEpoch = key.Epoch
	to.RuntimeKey = key.PublicKey
	to.KeyVersion = key.Version.Counter

	// The client calls askKey before its first request. That call reuses the key above if it is less than a second old. A
	// second call means that the key has failed, so the cluster is asked again. The client never calls askKey concurrently.
	fetchedAt := time.Now()
	askKey := func(ctx context.Context) (api.PublicKeyReply, error) {
		if time.Since(fetchedAt) < time.Second {
			fetchedAt = time.Time{} // so that only the first call can reuse the key
			return key, nil
		}
		return f.runtimeKey(ctx, host, to.Runtime)
	}
	return &client.Client{
		Endpoint: host,
		Target:   to,
		HTTP:     &http.Client{Transport: hostTransport{&f.cluster, http.DefaultTransport}},
		AskKey:   askKey,
	}, nil
}

// hostToCall returns the URL of the function host: --host, or else the host in project.yaml, or else DefaultHost.
// project.yaml is optional here, because callers other than the owner have only deployment.json.
func (f *fnFlags) hostToCall() (host string, err error) {
	if f.host != "" {
		return f.host, checkHostURL("--host", f.host)
	}
	if _, err := os.Stat(filepath.Join(f.dir, projectFile)); errors.Is(err, fs.ErrNotExist) {
		return fnsettings.DefaultHost, nil
	}
	p, err := f.loadProject()
	if err != nil {
		return "", err
	}
	return p.Host, nil
}
