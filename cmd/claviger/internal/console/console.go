// Package console implements 'claviger console', a read-only web page that shows a cluster, its policies and its function
// hosts, and lists their faults with remedies.
package console

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"

	"github.com/gorilla/mux"
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

//go:embed console/index.html console/console.css console/*.js
var consoleFiles embed.FS

// Command returns 'claviger console'.
func Command(s *cli.Streams) *cobra.Command {
	f := &consoleFlags{}
	cmd := &cobra.Command{
		Use: "console", Short: "Show the cluster, its policies and function hosts in your browser",
		Long: `Serves a read-only web console on this machine and prints its address. The overview lists faults with their remedies, and
charts key releases, calls and refusals. Other views show recent activity, function hosts, cluster members and your teams'
policies, including their secrets, key holders and pending changes.

If --cluster names a cluster folder, the console asks the machines of its cluster.yaml, with its setup.key or with
--management-key. It also finds the daemons of 'claviger dev'. Otherwise pass each node's admin address with --node and each
function host's with --functions. The cluster's responses are verified. Responses from management and admin addresses are
not, so their text is shown in quotation marks.

Function hosts know projects only by id. Names come from --deployment, or from projects in the working directory.

With --key, your SSH key signs one read request per day and team. The console lists policies to their team's members and their
approvers, and shows approvers the audit trail. Without --team, it shows the teams that the key's journal names.`,
		Example: `  claviger console
  claviger console --cluster production --key ~/.ssh/id_ed25519
  claviger console --cluster cluster.json --node http://10.0.0.1:7301 --functions http://10.0.0.7:7402`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd.Context(), s) },
	}
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.listen, "listen", "127.0.0.1:0", "`address` on this machine to serve the page at")
	cmd.Flags().StringVar(&f.key, "key", "", "`file` of your SSH key")
	cmd.Flags().StringVar(&f.operator, "operator-key", "", "`file` with one operator's secret key, to list the keys that a firmware update would destroy")
	cmd.Flags().StringArrayVar(&f.teams, "team", nil, "`name` of a team whose policies are shown; default those in the journal of --key; may be repeated")
	cmd.Flags().StringArrayVar(&f.nodes, "node", nil, "`URL` of a node's admin address, for its key releases and refusals; may be repeated")
	cmd.Flags().StringArrayVar(&f.functions, "functions", nil, "`URL` of a function host's admin address, such as http://10.0.0.7:7402; may be repeated")
	cmd.Flags().StringVar(&f.managementKey, "management-key", "",
		"`file` with a management key, in place of the folder's setup.key; --node and --functions then name management APIs, such as https://kds-a.example:7501")
	cmd.Flags().StringArrayVar(&f.deployments, "deployment", nil, "`file` deployment.json of a project, whose name the page shows then; may be repeated")
	return cmd
}

type consoleFlags struct {
	cluster     connect.Flags
	listen, key string
	operator    string // file
	teams       []string
	nodes       []string // admin addresses
	functions   []string // admin addresses of function hosts
	deployments []string // files

	managementKey string // file
}

func (f *consoleFlags) validate() error {
	for _, team := range f.teams {
		if !api.ValidSlot(team) {
			return cli.Usagef("--team %q: use the name of a team, such as acme", team)
		}
	}
	if len(f.teams) > 0 && f.key == "" {
		return cli.Usagef("--team needs --key: the cluster lists policies only to team members and approvers")
	}
	if f.key != "" {
		if _, err := os.Stat(f.key); err != nil {
			return cli.Usagef("--key: %w", err)
		}
	}
	if at, err := netip.ParseAddrPort(f.listen); err != nil || !at.Addr().IsLoopback() {
		return cli.Usagef("--listen %q: use a loopback address such as 127.0.0.1:8080, because the page is protected only by its secret URL", f.listen)
	}
	return nil
}

func (f *consoleFlags) run(ctx context.Context, s *cli.Streams) error {
	if err := f.validate(); err != nil {
		return err
	}
	target, err := f.cluster.Open()
	if err != nil {
		return err
	}
	if f.key != "" && len(f.teams) == 0 {
		f.teams = teamsInJournal(s, f.key, target.File.ClusterID)
	}
	reader, err := newConsoleReader(s, f)
	if err != nil {
		return err
	}
	reader.followFolder(f.managementKey)
	reader.simulated = target.Root.Simulated
	if reader.simulated {
		reader.followDev()
	}
	// Signing may need a passphrase or a touch of a hardware key. Ask for that now, and not when the page loads.
	for _, team := range f.teams {
		if _, _, err := reader.Session(ctx, team); err != nil {
			return err
		}
	}

	l, err := net.Listen("tcp", f.listen)
	if err != nil {
		return err
	}
	secret := rand.Text()
	out := struct {
		URL string `json:"url"`
	}{fmt.Sprintf("http://%s/#%s", l.Addr(), secret)}
	if s.JSON {
		err = s.PrintJSON(out)
	} else {
		_, err = fmt.Fprintf(s.Out, "%s\n\nOpen it in a browser. Anybody with this address sees what you see. Interrupt to stop.\n", out.URL)
	}
	if err != nil {
		return errors.Join(err, l.Close())
	}

	ctx, stop := context.WithCancel(ctx)
	var sampling sync.WaitGroup
	defer sampling.Wait()
	defer stop()
	sampling.Go(func() { reader.keepSampling(ctx) })
	sampling.Go(func() { reader.followBlocked(ctx) })
	const verbose = true
	server := httpserver.Server{Handler: consoleHandler(reader, l.Addr().String(), secret), Log: cli.Logger(s, verbose), AtOnce: true}
	if err := server.Serve(ctx, l); ctx.Err() == nil { // an interrupt is the normal end, and no error
		return err
	}
	return nil
}

// consoleHandler serves the static page to every local client, and the data only to clients that present the secret. The
// secret is in the fragment of the URL that the command prints. Another web page does not know it, so it cannot read the
// data, even if it uses DNS rebinding to reach this address.
func consoleHandler(reader *consoleReader, host, secret string) http.Handler {
	data := func(read func(*http.Request) (any, error)) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if subtle.ConstantTimeCompare([]byte(httpserver.BearerToken(r)), []byte(secret)) != 1 {
				http.Error(w, "open the complete address that 'claviger console' printed", http.StatusForbidden)
				return
			}
			answer, err := read(r)
			if err != nil {
				answer = map[string]string{"problem": cli.Plain(err.Error())}
			}
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(answer) // a write fails only if the client has gone
		})
	}
	router := mux.NewRouter()
	router.Handle("/data/cluster", data(reader.getCluster)).Methods(http.MethodGet)
	router.Handle("/data/functions", data(reader.getFunctions)).Methods(http.MethodGet)
	router.Handle("/data/projects", data(reader.getProjects)).Methods(http.MethodGet)
	router.Handle("/data/activity", data(reader.getActivity)).Methods(http.MethodGet)
	router.Handle("/data/recent", data(reader.getRecent)).Methods(http.MethodGet)
	router.Handle("/data/trails", data(reader.getTrails)).Methods(http.MethodGet)
	router.Handle("/data/waits", data(reader.getFindings)).Methods(http.MethodGet)
	router.Handle("/data/policies", data(reader.getPolicies)).Methods(http.MethodGet)
	router.Handle("/data/policies/{id}", data(reader.getPolicy)).Methods(http.MethodGet)
	files, err := fs.Sub(consoleFiles, "console")
	if err != nil {
		panic(err) // cannot happen: the name is valid
	}
	router.PathPrefix("/").Handler(http.FileServerFS(files)).Methods(http.MethodGet)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != host {
			http.Error(w, "this page is at http://"+host, http.StatusMisdirectedRequest)
			return
		}
		h := w.Header()
		h.Set("Content-Security-Policy",
			"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cache-Control", "no-store")
		router.ServeHTTP(w, r)
	})
}
