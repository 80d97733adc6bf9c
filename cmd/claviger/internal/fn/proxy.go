package fn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/cmd/claviger/internal/proxy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/logqueue"
)

const (
	proxyTokenFile      = "proxy.token"
	proxySocket         = "proxy.sock"
	windowsProxyAddress = "127.0.0.1:7410"
)

// defaultProxyAddress prefers a Unix socket, because another user can take the port of a killed proxy, and receive its calls. On
// Windows, few HTTP libraries can use such a socket.
func defaultProxyAddress(dir string) string {
	if runtime.GOOS == "windows" {
		return windowsProxyAddress
	}
	return "unix:" + filepath.Join(dir, proxySocket)
}

func fnProxyCommand(s *cli.Streams) *cobra.Command {
	p := &proxiedProject{s: s}
	var listen, tokenFile, keyFile string
	var worker bool
	cmd := &cobra.Command{
		Use: "proxy", Short: "Run a local HTTP proxy that lets any program call a project",
		Long: `Accepts plain HTTP requests on this machine, and encrypts them for the runtime and code that are pinned in ` + deploymentFile + `.

POST /call/FUNCTION takes a JSON array of arguments. With --worker, every request goes to the project's worker. Each request needs the
header Claviger-Token with the content of the token file, which is new after each start. Browsers are refused.

The header Claviger-Outcome reports whether the call ran. A response with Claviger-Error does not come from the project.
--timeout limits each call. See docs/how-to/proxy.md.`,
		Example: `  claviger fn proxy --dir passwords
  claviger fn proxy --dir notes --worker --listen 127.0.0.1:7410`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := p.open(cmd.Context(), keyFile); err != nil {
				return err
			}
			tokenFile = cmp.Or(tokenFile, filepath.Join(p.f.dir, proxyTokenFile))
			l, err := loopback.Listen("proxy", cmp.Or(listen, defaultProxyAddress(p.f.dir)), tokenFile)
			if err != nil {
				return err
			}
			if err := p.printAddress(l.Address(), tokenFile); err != nil {
				return errors.Join(err, l.Close())
			}

			restoreLog := s.QueueLog() // a slow reader of standard error must not block requests
			defer restoreLog()
			argumentsLimit := cmp.Or(p.client.Target.Arguments, client.MaxArgs) // the project's limit, or the default
			err = proxy.Serve(cmd.Context(), l, proxy.Config{
				Project: p,
				Worker:  worker,
				MaxBody: min(argumentsLimit, client.MostArgs), // MostArgs is the highest limit that a project can request
				Timeout: p.f.cluster.Timeout,
				Log:     logqueue.Limit(slog.NewTextHandler(s.Err, nil)),
			})
			return errors.Join(err, l.Close())
		},
	}
	p.f.registerFlags(s, cmd)
	flags := cmd.Flags()
	flags.StringVar(&listen, "listen", "",
		"unix:PATH, or a loopback `address`; default the socket "+proxySocket+" in the project's directory, on Windows "+windowsProxyAddress)
	flags.StringVar(&tokenFile, "token-file", "", "write the callers' token into this `file`; default "+proxyTokenFile+" in the project's directory")
	flags.BoolVar(&worker, "worker", false, "the project is a worker: pass every request on to it")
	flags.BoolVar(&p.logs, "logs", false, "print the log of each successful call to standard error; it may hold secrets")
	flags.StringVar(&keyFile, "key", "", callerKeyUsage)
	flags.BoolVar(&p.f.registered, "registered", false, "read the rollback register for each call, even if deployment.json has data: none")
	return cmd
}

// proxiedProject implements proxy.Project with the same client as 'claviger fn call', and shares seen.json with that
// command.
//
// The proxy has no flag to accept a rollback of the data. Such a flag would be left in a service definition, and would
// disable rollback protection permanently.
type proxiedProject struct {
	s      *cli.Streams
	f      fnFlags
	client *client.Client
	logs   bool // print the log of each successful call

	mu   sync.Mutex // guards seen, and keeps the lines of a log together
	seen seenState
}

// open creates the client, with a connection pool that is large enough for concurrent calls to one host.
func (p *proxiedProject) open(ctx context.Context, keyFile string) error {
	ctx, cancel, err := p.f.cluster.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	p.client, _, err = p.f.newCallClient(ctx, p.s, keyFile, &p.seen)
	if err != nil {
		return err
	}
	if base, ok := http.DefaultTransport.(*http.Transport); ok {
		pool := base.Clone()
		pool.MaxIdleConnsPerHost = pool.MaxIdleConns // all connections lead to one host
		p.client.HTTP.Transport = hostTransport{&p.f.cluster, pool}
	}
	return nil
}

func (p *proxiedProject) printAddress(address, tokenFile string) error {
	to := p.client.Target
	out := map[string]string{"address": address, "token_file": tokenFile, "code_hash": to.Code.String(), "runtime": to.Runtime}
	return p.s.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "Calls go only to the code %s\nin the runtime %s\nListening at %s, with the token in %s. Interrupt to stop.\n",
			to.Code, to.Runtime, address, tokenFile)
	})
}

// Call implements proxy.Project.
func (p *proxiedProject) Call(ctx context.Context, function string, args []byte) (client.Result, error) {
	p.beforeCall()
	result, err := p.client.Call(ctx, function, args)
	out := client.Result{Value: result.Value, LogsTruncated: result.LogsTruncated}
	for _, line := range result.Logs {
		out.Logs = append(out.Logs, client.LogLine(line))
	}
	return out, p.afterCall(out.Logs, out.LogsTruncated, err)
}

// Fetch implements proxy.Project.
func (p *proxiedProject) Fetch(req *http.Request) (*client.Response, error) {
	p.beforeCall()
	response, err := p.client.Fetch(req)
	if err != nil {
		return nil, p.afterCall(nil, false, err)
	}
	return response, p.afterCall(response.Logs, response.LogsTruncated, nil)
}

// beforeCall gives the client any newer state that other commands have saved in seen.json.
func (p *proxiedProject) beforeCall() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen.mergeFromFile(p.client)
}

// afterCall saves the newest state of the data, prints the call's log if requested, and returns err with advice. It
// runs before the caller gets the response, so that after a crash the proxy still knows every state that a caller has
// seen.
func (p *proxiedProject) afterCall(logs []client.LogLine, truncated bool, err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen.saveFrom(p.s, p.client)
	if p.logs {
		var lines []engine.LogLine
		for _, line := range logs {
			lines = append(lines, engine.LogLine(line))
		}
		printLogs(p.s.Err, lines, truncated)
	}
	switch {
	case errors.Is(err, client.ErrCodeHashMismatch):
		return fmt.Errorf("%w\nIf you trust the new code, get its %s, and start the proxy again", err, deploymentFile)
	case errors.Is(err, client.ErrOlderState):
		return fmt.Errorf(
			"%w\nThe function host must restore the latest data. If that is lost, stop the proxy, and run 'claviger fn call' or 'fetch' once with --%s",
			err, acceptFlag)
	case errors.Is(err, engine.ErrNoFunction): // for this error, withAdvice would build the whole project
		return err
	}
	return p.f.withAdvice(p.s, err)
}
