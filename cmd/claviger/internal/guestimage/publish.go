package guestimage

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// Files that 'guest publish' adds to the output directory.
const (
	bundleFile     = "ca.pem"
	unfinishedFile = "claviger.unfinished" // says from what the image was built, until it is published
)

// publisher holds the command line of 'claviger guest publish', and the state of its run.
type publisher struct {
	buildFlags
	operatorKeys []string
	dns          []string
	name         string // of the image
	envFile      string
	secretFiles  []string // NAME=FILE
	confirmed    bool

	replaceSecrets bool // also those that were stored elsewhere

	signer  govern.Key // the public half of --key
	session *admin.Session
	reader  *admin.Reader
	values  map[string]*secretValue // of --env-file and --secret, by the secret's name
	result  publishResult
}

func publishCommand(s *cli.Streams) *cobra.Command {
	var p publisher
	p.keepDate = true
	cmd := &cobra.Command{
		Use: "publish [FOLDER]", Short: "Build the production image, allow it, and store its secrets",
		Long: `Takes all steps before a production guest can start, and skips those that are done. It locks the container images, creates the
policy, builds FOLDER/out/claviger.raw as 'claviger guest build' does, allows that image, stores the secrets, and writes the cluster's CA
to FOLDER/out/ca.pem. It shows each statement, and signs when you type yes. Repeat it after an interruption, and for each update.

A new policy has --key as its only approver. If its team or its DNS domain is new too, that needs --operator-key. The command only adds
builds to an existing policy. It refuses a weak or revoked build, and stops while a revocation is waiting for approval. It never
revokes a build, never starts or stops a VM, and never stores the development values of the folder.

Exit codes: 0 if the image can start, 4 if others must sign first, 1 if a step failed, and 2 if a flag or a file is invalid.` + folderHelp,
		Example: `  claviger guest publish --cluster ~/first --policy acme/notes --key ~/.ssh/id_ed25519 --operator-key ~/alice.key --dns notes.acme.example --env-file ~/production.env
  claviger guest publish --cluster ~/first --policy acme/notes --key ~/.ssh/id_ed25519`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := p.load(cmd.Context(), args); err != nil {
				return err
			}
			err := p.publish(cmd)
			if err != nil && cmd.Context().Err() != nil {
				return fmt.Errorf("interrupted: %w\nRepeat the command to continue", err)
			}
			return err
		},
	}
	p.registerBuildFlags(s, cmd)
	flags := cmd.Flags()
	flags.StringVar(&p.policy, "policy", "", "the guest's `policy`, as TEAM/NAME")
	flags.StringVar(&p.key, "key", "", "`file` of your SSH key, to sign with")
	flags.StringArrayVar(&p.operatorKeys, "operator-key", nil, "`file` with an operator's secret key, for a new team or domain; may be repeated")
	flags.StringArrayVar(&p.dns, "dns", nil, "DNS `name` in the certificates of a new policy; may be repeated")
	flags.StringVar(&p.name, "name", "", "`name` of the image in the policy, such as notes-1.4.2; derived if the policy has names")
	flags.StringVar(&p.envFile, "env-file", "", "`file` with the production values of all secret variables, as lines NAME=value")
	flags.StringArrayVar(&p.secretFiles, "secret", nil, "`NAME=FILE`: store this file as the secret NAME; may be repeated")
	flags.BoolVar(&p.replaceSecrets, "replace-secrets", false, "let the given files replace secrets that were stored elsewhere, and may be newer")
	flags.BoolVar(&p.confirmed, "yes", false, "sign without asking")
	return cmd
}

func (p *publisher) publish(cmd *cobra.Command) error {
	ctx := cmd.Context()

	// 1. Find the mistakes in the input before the first signature, and before a build of several minutes.
	platforms, err := p.checkInput()
	if err != nil {
		return err
	}
	programs, err := findPrograms(p.development)
	if err != nil {
		return err
	}
	const updateTags = false
	if err := p.lockAndPull(ctx, updateTags); err != nil {
		return err
	}
	if !p.s.JSON { // which has the contents in its result
		if err := p.s.Print(nil, p.describeContents().printText); err != nil {
			return err
		}
	}

	// 2. The image contains the ID of its policy, so the policy comes first.
	p.session = admin.NewSession(p.s, p.cluster, p.key)
	p.reader = &admin.Reader{Streams: p.s, Cluster: p.cluster, Key: p.key}
	if err := p.preparePolicy(ctx); err != nil {
		return err
	}
	target, err := p.findDeployment(cmd)
	if err != nil {
		return err
	}
	if err := p.buildOrResume(ctx, programs, target); err != nil {
		return err
	}
	if err := p.saveClusterFile(target); err != nil {
		return err
	}

	// 3. The secrets come last, because the running guest reads them too. A refused image must not change them.
	if err := p.allowImage(ctx, target, platforms); err != nil {
		return fmt.Errorf("%w\nDo not start a VM from %s before this command has succeeded", err, filepath.Join(p.out, diskImage))
	}
	if err := p.storeSecrets(ctx, target); err != nil {
		return err
	}
	return p.finish(ctx)
}

// checkInput checks the flags and reads the secrets' files, without using the network.
func (p *publisher) checkInput() (platforms []platform, err error) {
	if _, _, valid := govern.SplitName(p.policy); !valid {
		return nil, cli.Usagef("specify the guest's policy as --policy TEAM/NAME, such as acme/notes")
	}
	if p.key == "" {
		return nil, cli.Usagef("--key is missing: specify your SSH key. To build without changing the cluster, use 'claviger guest build'")
	}
	p.name, err = admin.ParseName("--name", p.name)
	if err != nil {
		return nil, err
	}
	if own := filepath.Join(p.dir, filesDir, guestConfig); exists(own) {
		return nil, cli.Usagef("%s already names the cluster and the policy; remove that file, or use 'claviger guest build'", own)
	}
	p.signer, err = gate.ReadPublicKey(p.key)
	if err != nil {
		return nil, err
	}
	platforms, err = p.requirePlatforms()
	if err != nil {
		return nil, err
	}
	if _, err := p.readClusterFile(); err != nil {
		return nil, err
	}
	return platforms, p.readSecretValues()
}

// buildOrResume builds the image, unless an unfinished run has built it from the same inputs. Debian's packages may have changed
// since, so a second build could differ from the one that approvers are signing. After a finished run, it always builds.
func (p *publisher) buildOrResume(ctx context.Context, programs map[string]string, target *deployment) error {
	w, err := newWorkspace(&p.folder, programs, target.configuration)
	if err != nil {
		return err
	}
	defer w.remove()
	inputs, err := w.hashInputs()
	if err != nil {
		return err
	}
	inputs += p.snapshot
	marker := filepath.Join(p.out, unfinishedFile)
	recorded, _ := os.ReadFile(marker) // without it, the image is built
	if stamp, err := stampOf(p.out, inputs); err == nil && stamp == string(recorded) {
		p.s.Notice("Continuing with the image of the unfinished run. To build it again with Debian's current packages, delete " + marker + ".")
		return nil
	}
	if err := w.buildImage(ctx, p.scriptOptions()...); err != nil {
		return err
	}
	stamp, err := stampOf(p.out, inputs)
	if err != nil {
		return err
	}
	return files.ReplaceBelow(p.out, marker, []byte(stamp))
}

// confirm shows a statement, and asks whether to sign it.
func (p *publisher) confirm(ctx context.Context, title string, says []string) error {
	if p.s.JSON {
		p.s.Notice(title + ": " + strings.Join(says, "; "))
	} else {
		fmt.Fprintf(p.s.Err, "\n%s:\n", title)
		for _, line := range says {
			fmt.Fprintln(p.s.Err, "  "+cli.Plain(line))
		}
	}
	if p.confirmed || p.s.AskForYes(ctx, "Type yes to sign") {
		return nil
	}
	return errors.New("this statement was not signed, because the answer was not \"yes\".\nRepeat the command to continue here. In a script, add --yes")
}

// finish writes the CA's certificates, and prints the result.
func (p *publisher) finish(ctx context.Context) error {
	r := &p.result
	r.CA = filepath.Join(p.out, bundleFile)
	err := p.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		bundle, err := v.Client.Bundle(ctx)
		if err != nil {
			return connect.Unreached(err)
		}
		var text []byte
		for _, ca := range bundle {
			text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw})...)
		}
		return files.ReplaceBelow(p.out, r.CA, text)
	})
	if err != nil {
		return err
	}
	r.Done = len(r.Waiting) == 0
	if !r.Done {
		r.Revoke = nil
	}
	if err := p.s.Print(r, r.printText); err != nil {
		return err
	}
	if !r.Done {
		return cli.Ended(cli.ExitPending)
	}
	return os.Remove(filepath.Join(p.out, unfinishedFile))
}

// publishResult is the output of 'claviger guest publish'.
type publishResult struct {
	Image  string `json:"image"`
	Name   string `json:"name,omitempty"` // of the image in the policy
	Policy string `json:"policy"`         // POLICY:<id>
	CA     string `json:"ca"`             // a file
	contents
	Constraints []string      `json:"constraints"` // one for each platform
	Done        bool          `json:"done"`
	Waiting     []waitingStep `json:"waiting,omitempty"`
	Revoke      []string      `json:"revoke,omitempty"` // a command for each other build of the policy
}

// waitingStep is a step that needs the signatures of other approvers.
type waitingStep struct {
	Says    string `json:"says"`
	Command string `json:"command"`
}

func (r *publishResult) printText(w io.Writer) {
	table := cli.Rows{W: w}
	if r.Name != "" {
		table.Add("name", "%s", r.Name)
	}
	table.Add("image", "%s", r.Image)
	table.Add("policy", "%s", r.Policy)
	table.Add("CA", "%s", r.CA)
	for _, step := range r.Waiting {
		fmt.Fprintf(w, "\n%s:\n\n  %s\n", step.Says, step.Command)
	}
	if !r.Done {
		fmt.Fprintln(w, "\nDo not start a VM from the image yet. Repeat this command when the others have signed.")
		return
	}
	fmt.Fprintln(w, "\nThe image is published. Start a VM from it; for an update, keep the data disk.")
	if len(r.Revoke) > 0 {
		fmt.Fprintf(w, "\nThe policy also allows other builds. When the new guest works, revoke those that no longer run:\n\n  %s\n", strings.Join(r.Revoke, "\n  "))
	}
}
