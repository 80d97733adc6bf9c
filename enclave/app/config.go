package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/startup"
	"github.com/claviger/claviger/policy"
)

// A letter is an end-to-end encrypted message from a client to the app. Handlers of letters work with these types. See package mailbox.
type (
	// Topic defines how the letters on one topic are handled.
	Topic = mailbox.Topic
	// Tx is the transaction in which a letter is handled. It belongs to the app's own map: see App.Map.
	Tx = mailbox.Tx
	// Letter is a message with a verified sender and a verified order.
	Letter = mailbox.Letter
	// Refusal is an error whose text is sent to the letter's sender.
	Refusal = mailbox.Refusal
)

// Config describes an app. Name and Cluster are required.
type Config struct {
	// Name is part of the names of the app's keys and stores. It has 1 to 64 characters from a-z, 0-9, - and _. It must not change while there
	// is data.
	Name string
	// Cluster is the content of the cluster file. It decides which cluster the app trusts. Embed it, so that it is measured.
	// A real cluster's file needs the minimums that 'claviger cluster status --pin' prints, which refuse nodes of an earlier
	// epoch or node policy. If the file names a policy, Policy must be the same.
	Cluster []byte
	// Policy is the constraint that decides which builds get the app's keys and data. Use POLICY:<id> for builds that people approve, or
	// S:<signer> PROD:<n>. On real hardware, an app without Policy or SealToSigner starts only if its build has maps already; see
	// docs/how-to/handover.md.
	Policy string
	// NoPolicyUnsafe lets a new app start without Policy on real hardware. Only this build then gets its keys, so the next build
	// cannot read the data. On TDX and Azure, the cluster refuses such an app anyway.
	NoPolicyUnsafe bool
	// SealToSigner binds the app's keys and data to the signer and product id of the running SGX enclave. It has the same effect as writing
	// S:<signer> PROD:<n> in Policy, so you can switch between the two forms without losing data. Policy may add clauses such as SEC:SECURE or
	// REVOKE:<n>. Changing a clause changes all keys.
	//
	// Builds with any security version share the data, unless Policy has REVOKE. There is no key rotation, no App.Secret, and no handover of
	// data from or to another constraint. Use POLICY:<id> if you need those.
	//
	// Clients must pin the signer and product id, and refuse the app if they pin only MRENCLAVE. A host can sign the same code with its own
	// key. That instance cannot read your data, but the host can obtain its keys.
	SealToSigner bool
	// MinEpoch is the lowest epoch of the cluster that the app trusts. After a recovery of the cluster, set it to the new epoch in the next build.
	// Otherwise a host that has kept old nodes alive can lead the app back to them. If the cluster file has a higher
	// min_epoch, that applies.
	MinEpoch uint64
	// Topics has the handlers for letters from clients, by topic. Letters are encrypted end to end. If there is a topic, the app accepts letters
	// over HTTP.
	Topics map[string]Topic
	// Padding hides the size of the app's responses from the host: for example mail.Fixed(64<<10). It applies to
	// all topics and clients of an instance. Clients choose the padding of their own messages. Default: mail.PowersOfTwo.
	Padding mail.Padding
	// Origins are the web sites whose pages may send letters, such as https://shop.example.org. The value '*' allows all sites.
	Origins []string
	// Routes adds plain HTTP routes to the web host. The host and the network can read and change this traffic.
	Routes func(a *App, mux *http.ServeMux)
	// Start runs after the app has received its keys, and before it serves. Put longer work into a goroutine that ends with ctx.
	// When ctx ends, the app calls Stop.
	Start func(ctx context.Context, a *App) error
	// Stop runs after the last letter has been answered, and before the stores are closed.
	Stop func(a *App) error
	// Table keeps all maps in a database instead of files, so that several instances can use them at the same time. It is for tests, and for
	// databases other than PostgreSQL. For PostgreSQL, leave it empty and set CLAVIGER_STORE: see the package documentation.
	Table persist.Table
	// NoFreshnessUnsafe runs the stores without rollback registers, which are counters in the cluster. The host can then roll
	// back all data, and the app does not notice.
	NoFreshnessUnsafe bool
	// Version is only for the simulator, where the measurement is a hash of Name and Version. Real hardware measures the program itself.
	Version string
	// SimSigner names the key that signs the simulated enclave; sim.Image.MRSigner returns the hash of that key. Real hardware
	// ignores it.
	SimSigner string
	// SimProduct and SimSVN are the product id and security version of the simulated SGX enclave. Real hardware takes them from enclave.json.
	SimProduct, SimSVN uint16
	// Logger gets the app's log, which includes the errors of Start and Stop. The host can read it. Default: text on standard error.
	Logger *slog.Logger
	// Getenv reads the host's settings: see the package documentation. Default: the environment.
	Getenv func(name string) string
}

// ErrConfig means that a Config is invalid. The error's text names the field.
var ErrConfig = errors.New("app: invalid configuration")

// checkAndParse validates the configuration, and makes Policy canonical. It returns the parsed cluster file.
func (c *Config) checkAndParse() (*clusterfile.File, error) {
	if !holder.ValidName(c.Name) {
		return nil, fmt.Errorf("%w: Name %.80q: use 1 to 64 characters from a-z, 0-9, - and _", ErrConfig, c.Name)
	}
	if len(c.Cluster) == 0 {
		return nil, fmt.Errorf("%w: Cluster is empty; embed the cluster file with //go:embed cluster.json", ErrConfig)
	}
	file, err := clusterfile.Parse(c.Cluster)
	if err != nil {
		return nil, fmt.Errorf("%w: Cluster: %w", ErrConfig, err)
	}
	file.MinEpoch = max(file.MinEpoch, c.MinEpoch)
	if c.Policy != "" && !c.SealToSigner { // with SealToSigner, Policy is incomplete until bindToSigner has run
		p, err := policy.ParseConstraint(c.Policy)
		if err != nil {
			return nil, fmt.Errorf("%w: Policy: %w", ErrConfig, err)
		}
		c.Policy = p.String()
	}
	if err := file.CheckPolicy(c.Policy, "Config.Policy"); err != nil {
		return nil, fmt.Errorf("%w: Cluster: %w", ErrConfig, err)
	}
	if err := c.program().OverrideEndpoints(file); err != nil {
		return nil, err
	}
	return file, c.checkDatabaseURL()
}

// program describes the app to package startup.
func (c *Config) program() *startup.Program {
	return &startup.Program{
		Getenv:         c.Getenv,
		Log:            c.Logger,
		Build:          startup.SimulatedBuild{Name: c.Name, Version: c.Version, Signer: c.SimSigner, Product: c.SimProduct, SVN: c.SimSVN},
		ErrConfig:      ErrConfig,
		ClusterSource:  "Cluster",
		MinEpochSource: "Config.MinEpoch or the cluster file's min_epoch",
	}
}

// bindToSigner adds the running enclave's signer and product id to Policy, if SealToSigner is set.
func (c *Config) bindToSigner(ctx context.Context, tee enclave.TEE) error {
	if !c.SealToSigner {
		return nil
	}
	constraints, err := seal.Product(ctx, tee)
	if err != nil {
		return fmt.Errorf("app: Config.SealToSigner: %w", err)
	}
	// Keys are derived from the constraint, so a software update must not change it. The last constraint in the list is the one
	// without a security version. Its SEC clause is dropped, so that Policy may set its own.
	own, _, _ := strings.Cut(constraints[len(constraints)-1], " SEC:")
	p, err := policy.ParseConstraint(strings.TrimSpace(own + " " + c.Policy))
	if err != nil {
		return fmt.Errorf("%w: with SealToSigner, Policy can only add clauses such as SEC:SECURE or REVOKE:2: %w", ErrConfig, err)
	}
	c.Policy = p.String()
	return nil
}
