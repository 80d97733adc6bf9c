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
	f.registerFlags(s, cmd)
	cmd.Flags().Uint64Var(&sequence, "sequence", 0, "sequence number, above the current one; default the next one")
	cmd.Flags().BoolVar(&anew, "anew", false, "start the project without data, although another function host has it; see also 'claviger fn move'")
	return cmd
}

// Values for the parameters sequence and anew of fnDeploy, in a deployment without --sequence and --anew.
const (
	nextSequence = 0     // zero selects the next sequence number
	keepData     = false // not anew: fail if the project's data is on another host
)

// fnDeploy builds and deploys the project, and writes deployment.json. A sequence number of zero means the next one.
// With anew, the project starts without data if its data is on another host.
func fnDeploy(ctx context.Context, s *cli.Streams, f *fnFlags, sequence uint64, anew bool) error {
	p, source, settings, err := f.loadSource(s)
	if err != nil {
		return err
	}
	if err := p.checkAccess(filepath.Join(f.dir, projectFile)); err != nil {
		return err
	}
	code := source.code
	source.warnOfMissingFunctions(s, settings)
	owner, err := ReadOwner(s, cli.Below(f.dir, p.Owner))
	if err != nil {
		return err
	}
	id, err := client.ProjectIDOf(owner.Public().(ed25519.PublicKey), p.Project)
	if err != nil {
		return &cli.UsageError{Err: err}
	}

	// The previous deployment.json is optional: before is nil if the file is missing or unreadable. Only a file from a
	// later release is an error, because it must not be overwritten.
	path := filepath.Join(f.dir, deploymentFile)
	before, err := loadDeployment(s, path)
	if errors.Is(err, statefile.ErrLater) {
		return err
	}
	if err := p.checkName(before, path); err != nil {
		return err
	}
	// Open the output before deploying, because callers need this file as soon as the new code is active.
	out, err := files.OpenBelow(f.dir, path)
	if err != nil {
		return err
	}
	defer out.Drop()

	c, err := f.newClient(ctx, p.Host, client.Target{Runtime: p.Runtime, Project: id, Code: client.HashCode(code)})
	if err != nil {
		return err
	}
	answer, err := deployNext(ctx, c, owner, p.Project, code, sequence, settings)
	if errors.Is(err, client.ErrElsewhere) {
		if !anew {
			return withOutcome(f.withMigrationAdvice(p, err), err)
		}
		// Without --sequence, continue the numbering of the previous deployment, or begin at 1 if there is none.
		if sequence == 0 && before != nil && before.ProjectID == id.String() {
			sequence = before.Sequence + 1
		}
		answer, err = c.DeployAnew(ctx, owner, p.Project, code, max(1, sequence), settings)
	}
	if err != nil {
		return f.reportFailedDeployment(s, err, source, settings)
	}

	d := newDeployResult(p, c.Target, answer.Sequence, len(code))
	d.recordSettings(settings, answer.Origins)
	if before != nil && before.ProjectID == d.ProjectID {
		d.rest = before.rest // keep the fields that this release does not know
	}
	if s.JSON && d.Note == "" { // without --json, loadCode has printed this warning
		d.Note = f.staleBundleWarning(p)
	}

	// Print the result even if it cannot be saved, so that the user can keep it.
	saveErr := d.save(out)
	source.saveDeployedBundle(s, f.dir, deployedBundle)
	if err := s.Print(d, d.printText); err != nil {
		return err
	}
	if saveErr != nil {
		return withOutcome(fmt.Errorf("the code is deployed, but %s, which callers need, could not be written; save this output: %w", path, saveErr), nil)
	}
	return nil
}

// reportFailedDeployment prints the log of a failed deployment, and returns err with source locations, advice and the
// outcome.
func (f *fnFlags) reportFailedDeployment(s *cli.Streams, err error, source *fnCode, settings client.Settings) error {
	explained := explainCallError(s, err, source.sourceMap())
	explained = f.withAdvice(s, explained)
	explained = f.withDevLimitAdvice(explained, settings.Limits)
	if errors.Is(err, client.ErrRefused) && client.OutcomeOf(err) == client.OutcomeUnknown {
		explained = fmt.Errorf("%w\nA malicious host can replay a refused deployment until your next one succeeds", explained)
	}
	return withOutcome(explained, err)
}

// withMigrationAdvice appends to err the commands that bring a project to a new function host, with or without its data.
func (f *fnFlags) withMigrationAdvice(p *fnProject, err error) error {
	from := "URL"
	flags := f.repeatFlags()
	if p.hostInFile != "" && p.hostInFile != p.Host {
		from = shellWord(redact.URL(p.hostInFile))
	}
	moveCommand := fmt.Sprintf("claviger fn move%s --from %s", flags, from)
	deployCommand := fmt.Sprintf("claviger fn deploy%s --anew", flags)
	return fmt.Errorf(`%w
To bring the project to %s with its data, name the function host that has it:
  %s
To begin there without data:
  %s`, err, cli.Plain(redact.URL(p.Host)), moveCommand, deployCommand)
}

// deployResult is the result of fn deploy.
type deployResult struct {
	fnDeployment
	Outcome client.Outcome `json:"outcome"`
	Note    string         `json:"note,omitempty"`

	size int // bytes of code
}

// newDeployResult describes the successful deployment of project p to target.
func newDeployResult(p *fnProject, target client.Target, sequence uint64, codeSize int) *deployResult {
	d := &deployResult{
		fnDeployment: fnDeployment{
			Project:   p.Project,
			ProjectID: target.Project.String(),
			CodeHash:  target.Code.String(),
			Runtime:   p.Runtime,
			Sequence:  sequence,
		},
		Outcome: client.OutcomeHappened,
		size:    codeSize,
	}
	if target.MinEpoch > 1 { // epoch 1 is the one before any recovery, and need not be recorded
		d.MinEpoch = target.MinEpoch
	}
	if p.reread != nil && sequence == 1 { // an early release would have parsed the name differently; see checkName
		d.Note = fmt.Sprintf("this is a new project. %s, %s", projectFile, p.reread)
	}
	return d
}

func (d *deployResult) printText(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("deployed", "%s, sequence %d, %d bytes", d.Project, d.Sequence, d.size)
	table.Add("project", "%s", d.ProjectID)
	table.Add("code hash", "%s", d.CodeHash)
	if d.Note != "" {
		table.Add("note", "%s", d.Note)
	}
}

// checkName guards against starting a new project by accident. Early releases parsed an unquoted name such as 1.10 as a
// number, and deployed the project as 1.1, so its data belongs to that name. checkName returns an error if the previous
// deployment used such a name, because only the owner knows which of the two is meant.
func (p *fnProject) checkName(before *fnDeployment, deployment string) error {
	if p.reread == nil || before == nil || before.Project != p.reread.Before {
		return nil // the name is unambiguous, or it was not deployed from here in its old form
	}
	return cli.Usagef("%s belongs to a project called %s. %s, %s", deployment, before.Project, projectFile, p.reread)
}

// deployNext deploys the code under the given sequence number, or under the next one if sequence is zero. To find the
// next number, it tries 1, and reads the current number from the runtime's encrypted refusal.
func deployNext(
	ctx context.Context, c *client.Client, owner ed25519.PrivateKey, project string, code []byte, sequence uint64, settings client.Settings,
) (client.Deployed, error) {
	if sequence != 0 {
		return c.DeployWith(ctx, owner, project, code, sequence, settings)
	}
	answer, err := c.DeployWith(ctx, owner, project, code, 1, settings)
	if errors.Is(err, client.ErrStaleSequence) {
		return c.DeployWith(ctx, owner, project, code, answer.Sequence+1, settings)
	}
	return answer, err
}

// ReadOwner reads an owner's private key from the named file, which contains its Ed25519 seed as 64 hex digits.
func ReadOwner(s *cli.Streams, name string) (ed25519.PrivateKey, error) {
	seed, err := files.ReadKey(s, name, "%s is not a valid owner key: want 64 hex digits, as 'claviger fn init' writes them")
	if err != nil {
		return nil, err
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// save writes d to out in the format of deployment.json.
func (d *fnDeployment) save(out *files.Output) error {
	raw, err := json.MarshalIndent((*storedDeployment)(d), "", "  ")
	if err != nil {
		return err
	}
	return out.Write(append(raw, '\n'))
}

// loadDeployment reads deployment.json with all its fields, for the owner's commands.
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

// readTarget reads from deployment.json the values that a caller pins.
func readTarget(s *cli.Streams, name string) (to client.Target, err error) {
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return to, cli.Usagef("%s does not exist; deploy first, or take the file from whoever deployed", name)
	}
	raw, err := s.ReadFile(name, maxDeploymentFile)
	if err != nil {
		return to, err
	}
	to, err = client.ParseTarget(raw)
	if err != nil {
		return to, fmt.Errorf("%s: %w", name, err)
	}
	return to, nil
}
