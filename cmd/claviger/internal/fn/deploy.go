package fn

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/statefile"
)

// maxDeploymentFile bounds deployment.json, in bytes.
const maxDeploymentFile = 16 << 10

// deploymentVersion is the version of deployment.json that this program knows; see package statefile.
const deploymentVersion = 1

func fnDeployCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var sequence uint64
	var anew bool
	cmd := &cobra.Command{
		Use: "deploy", Short: "Build, sign, encrypt and deploy the project's code",
		Long: `Builds the project, signs the code with the owner's key, encrypts it with the runtime's public key from the cluster, and
sends it to the function host. The code hash and the other values that callers pin are written to
` + deploymentFile + `.`,
		Example: "  claviger fn deploy --dir passwords",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.downloadForDev(cmd.Context(), s)
			ctx, cancel, err := f.cluster.Limited(cmd.Context())
			if err != nil {
				return err
			}
			defer cancel()
			return fnDeploy(ctx, s, &f, sequence, anew)
		},
	}
	f.register(s, cmd)
	cmd.Flags().Uint64Var(&sequence, "sequence", 0, "sequence number, above the current one; default the next one")
	cmd.Flags().BoolVar(&anew, "anew", false, "start the project without data, although another function host has it; see also 'claviger fn move'")
	return cmd
}

func fnDeploy(ctx context.Context, s *cli.Streams, f *fnFlags, sequence uint64, anew bool) error {
	p, source, settings, err := f.source(s)
	if err != nil {
		return err
	}
	code := source.code
	source.missing(s, settings)
	owner, err := ReadOwner(s, cli.Below(f.dir, p.Owner))
	if err != nil {
		return err
	}
	id, err := client.ProjectIDOf(owner.Public().(ed25519.PublicKey), p.Project)
	if err != nil {
		return &cli.UsageError{Err: err}
	}
	name := filepath.Join(f.dir, deploymentFile)
	before, err := loadDeployment(s, name)
	if errors.Is(err, statefile.ErrLater) {
		return err
	}
	if err := p.checkName(before, name); err != nil {
		return err
	}
	// Once the code is in force, callers need this file.
	out, err := files.OpenBelow(f.dir, name)
	if err != nil {
		return err
	}
	defer out.Drop()
	c, err := f.client(ctx, p.Host, client.Target{Runtime: p.Runtime, Project: id, Code: client.HashCode(code)})
	if err != nil {
		return err
	}
	answer, err := deployNext(ctx, c, owner, p.Project, code, sequence, settings)
	if errors.Is(err, client.ErrElsewhere) {
		if !anew {
			return withOutcome(f.elsewhere(p, err), err)
		}
		if sequence == 0 && before != nil && before.ProjectID == id.String() {
			sequence = before.Sequence + 1
		}
		answer, err = c.DeployAnew(ctx, owner, p.Project, code, max(1, sequence), settings)
	}
	if err != nil {
		explained := f.allowance(f.advise(s, failedCall(s, err, source.trace())), settings.Limits)
		if errors.Is(err, client.ErrRefused) && client.OutcomeOf(err) == client.OutcomeUnknown {
			explained = fmt.Errorf("%w\nA malicious host can replay a refused deployment until your next one succeeds", explained)
		}
		return withOutcome(explained, err)
	}
	d := &deployed{fnDeployment: fnDeployment{
		Project: p.Project, ProjectID: id.String(), CodeHash: c.Target.Code.String(), Runtime: p.Runtime, Sequence: answer.Sequence,
	}, Outcome: client.OutcomeHappened, size: len(code)}
	if c.Target.KeyVersion > 1 {
		d.KeyVersion = c.Target.KeyVersion
	}
	d.promise(settings, answer.Origins)
	if before != nil && before.ProjectID == d.ProjectID {
		d.rest = before.rest
	}
	if p.reread != nil && answer.Sequence == 1 {
		d.Note = fmt.Sprintf("this is a new project. %s, %s", projectFile, p.reread)
	}
	if s.JSON && d.Note == "" { // people have got a warning
		d.Note = f.staleBundle(p)
	}
	written := d.save(out)
	source.keep(s, f.dir, deployedBundle)
	if err := s.Print(d, d.write); err != nil {
		return err
	}
	if written != nil {
		return withOutcome(fmt.Errorf("the code is deployed, but %s, which callers need, could not be written; save this output: %w", name, written), nil)
	}
	return nil
}

// elsewhere says how the project comes to a function host that does not have it.
func (f *fnFlags) elsewhere(p *fnProject, err error) error {
	from, flags := "URL", f.again()
	if p.written != "" && p.written != p.Host {
		from = shellWord(redact.URL(p.written))
	}
	return fmt.Errorf(`%w
To bring the project to %s with its data, name the function host that has it:
  claviger fn move%s --from %s
To begin there without data:
  claviger fn deploy%s --anew`, err, cli.Plain(redact.URL(p.Host)), flags, from, flags)
}

// deployed is the result of fn deploy.
type deployed struct {
	fnDeployment
	Outcome client.Outcome `json:"outcome"`
	Note    string         `json:"note,omitempty"`

	size int // bytes of code
}

func (d *deployed) write(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("deployed", "%s, sequence %d, %d bytes", d.Project, d.Sequence, d.size)
	table.Add("project", "%s", d.ProjectID)
	table.Add("code hash", "%s", d.CodeHash)
	if d.Note != "" {
		table.Add("note", "%s", d.Note)
	}
}

// checkName refuses to start a new project where an earlier release has deployed this one under the name that it had read, such as
// 1.1 for 1.10: its data belongs to that name. Only the owner knows which of the two is meant.
func (p *fnProject) checkName(before *fnDeployment, deployment string) error {
	if p.reread == nil || before == nil || before.Project != p.reread.Before {
		return nil // read as ever, never deployed from here, or under the name that stands there
	}
	return cli.Usagef("%s belongs to a project called %s. %s, %s", deployment, before.Project, projectFile, p.reread)
}

// deployNext deploys under the given number, or under the next one when it is zero: the runtime says, sealed, which number
// is in force.
func deployNext(ctx context.Context, c *client.Client, owner ed25519.PrivateKey, project string, code []byte, sequence uint64, settings client.Settings) (client.Deployed, error) {
	if sequence != 0 {
		return c.DeployWith(ctx, owner, project, code, sequence, settings)
	}
	answer, err := c.DeployWith(ctx, owner, project, code, 1, settings)
	if errors.Is(err, client.ErrStaleSequence) {
		return c.DeployWith(ctx, owner, project, code, answer.Sequence+1, settings)
	}
	return answer, err
}

func ReadOwner(s *cli.Streams, name string) (ed25519.PrivateKey, error) {
	seed, err := files.ReadKey(s, name, "%s is not a valid owner key: want 64 hex digits, as 'claviger fn init' writes them")
	if err != nil {
		return nil, err
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// save writes what callers pin.
func (d *fnDeployment) save(out *files.Output) error {
	raw, err := json.MarshalIndent((*storedDeployment)(d), "", "  ")
	if err != nil {
		return err
	}
	return out.Write(append(raw, '\n'))
}

func loadDeployment(s *cli.Streams, name string) (*fnDeployment, error) {
	raw, err := s.ReadFile(name, maxDeploymentFile)
	if err != nil {
		return nil, err
	}
	var d fnDeployment
	if err := statefile.Read(raw, deploymentVersion, (*storedDeployment)(&d)); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return &d, nil
}

// readDeployment reads what callers pin.
func readDeployment(s *cli.Streams, name string) (to client.Target, err error) {
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return to, cli.Usagef("%s does not exist; deploy first, or take the file from whoever deployed", name)
	}
	raw, err := s.ReadFile(name, maxDeploymentFile)
	if err != nil {
		return to, err
	}
	if to, err = client.ParseTarget(raw); err != nil {
		return to, fmt.Errorf("%s: %w", name, err)
	}
	return to, nil
}
