// Package here implements 'claviger here', which detects this machine's TEE, verifies its evidence, and explains what
// is missing.
package here

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/tsm"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// findings is the result of the command.
type findings struct {
	Ready      bool              `json:"ready"`    // the machine produces evidence
	Verified   bool              `json:"verified"` // the evidence verifies against current collateral
	Kind       string            `json:"kind,omitempty"`
	Title      string            `json:"title,omitempty"`
	Seconds    float64           `json:"seconds,omitempty"` // how long it took to obtain the evidence
	Simulated  bool              `json:"simulated,omitempty"`
	TCB        attest.Status     `json:"tcb,omitempty"`
	Advisories []string          `json:"advisories,omitempty"`
	Problem    string            `json:"problem,omitempty"`    // why the evidence does not verify
	Constraint string            `json:"constraint,omitempty"` // the constraint that matches exactly the running code
	Unnamed    string            `json:"unnamed,omitempty"`    // why there is no constraint
	Policy     string            `json:"policy,omitempty"`     // the same constraint as lines for a policy document
	Kinds      []platform.Report `json:"kinds"`                // the checks for each kind of TEE that was probed

	MachineID string `json:"machine_id,omitempty"` // as lists of machines and the audit trail have it; only from genuine evidence

	Reported string `json:"reported,omitempty"` // the caveat for RTMR0

	Azure    *assurances      `json:"azure,omitempty"`
	BySigner *broadConstraint `json:"by_signer,omitempty"` // pins the paravisor's signer instead of its measurement; only on Azure's AMD machines

	Milan bool `json:"milan,omitempty"` // the processor is an AMD Milan, which the constraints do not accept

	NoNodes bool `json:"no_nodes,omitempty"` // key nodes cannot run here: a provider's key (VLEK) signs the evidence, or this is a Nitro Enclave

	tee      attest.TEE
	firmware nodepolicy.Firmware
	vm       bool // the constraint pins VM firmware, which the provider may update
}

// broadConstraint is a constraint that accepts more than the running code, for use in a policy or in the node policy.
// Trust explains what else the user trusts by choosing it.
type broadConstraint struct {
	Constraint string `json:"constraint"`
	Policy     string `json:"policy,omitempty"`
	Trust      string `json:"trust"`
}

type flags struct {
	machine      platform.Options
	cluster      connect.Flags
	image        connect.ImageFlags
	collateral   platform.Collateral
	kernelHashes bool
	trial        bool // print a constraint although it covers no programs
	report       string
	timeout      time.Duration
}

// Command returns 'claviger here'.
func Command(s *cli.Streams) *cobra.Command {
	return CommandOn(s, platform.Options{Root: attest.IntelRoot()})
}

// CommandOn is like Command, but uses the kernel interfaces and the root of trust in machine. Tests use it with a fake
// machine.
func CommandOn(s *cli.Streams, machine platform.Options) *cobra.Command {
	f := flags{machine: machine}
	cmd := &cobra.Command{
		Use: "here", Short: "Detect this machine's TEE, verify its evidence and print its constraint",
		Long: `Detects an Intel TDX or AMD SEV-SNP guest, an Azure confidential VM, an EC2 instance with NitroTPM, a Nitro Enclave or
an SGX processor. The command requests evidence, verifies it against the vendor's current collateral, and explains how
to fix anything that is missing.

It prints the constraint and the policy entry that match the running code, so run it on a machine that you currently
trust. Reboot a new VM once beforehand, because the first boot can change its measurements. On Azure's AMD machines, it
also prints variants that pin the paravisor's signer instead of its measurement.

On TDX, the constraint has the RTMR0 that this machine reports. The host chooses the ACPI code that RTMR0 covers, so use
the value only if you trust this machine's host. It matches only machines of the same size and type.

A VM gets no constraint unless its root file system is on dm-verity or in memory, because the measurements would cover no programs.

With --machine, it uses a simulated machine.

The exit code is 0 if evidence is available and verifies, and 1 otherwise.`,
		Example: `  claviger here
  claviger here --report here.json  # to attach to a support request
  claviger here --machine laptop --image orders --kind snp`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := f.checkUnused(cmd); err != nil {
				return err
			}
			return f.run(cmd.Context(), s)
		},
	}
	set := cmd.Flags()
	set.StringVar(&f.cluster.Sim, "sim", "", connect.WorldHelp+", if --machine is given")
	f.image.Register(cmd)
	set.StringVar(&f.collateral.Dir, "collateral-dir", "", "`directory` for the vendors' collateral; default one in your cache directory")
	cli.Renamed(set, "collateral", "collateral-dir")
	set.BoolVar(&f.collateral.Offline, "offline", false, "use only the collateral in that directory")
	set.StringVar(&f.collateral.URL, "url", "", "base `URL` of a PCCS, in place of Intel's service")
	set.StringVar(&f.collateral.CAFile, "ca-file", "", "`file` with the certificate of the PCCS or its CA")
	set.StringVar(&f.collateral.AMDURL, "amd-url", "", "base `URL` in place of AMD's service")
	set.BoolVar(&f.kernelHashes, "kernel-hashes", false,
		"the host adds the hashes of kernel, initial file system and command line to the measurements of SEV-SNP guests (QEMU: kernel-hashes=on)")
	set.BoolVar(&f.trial, trialFlag, false, "print a constraint although the root file system is not measured; only for a trial without secrets")
	set.Bool("rtmr0", true, "has no effect: the constraint always has RTMR0")
	_ = set.MarkHidden("rtmr0") // the flag exists
	set.StringVar(&f.report, "report", "", "write the findings to this `file`, with the evidence; it identifies the machine, and holds no secret")
	set.DurationVar(&f.timeout, "timeout", 2*time.Minute, "give up after this long")
	return cmd
}

// checkUnused rejects the flags for real hardware if the machine is simulated, and the simulator's flags if it is not.
func (f *flags) checkUnused(cmd *cobra.Command) error {
	if f.image.Machine != "" {
		return cli.Unused(cmd, "with --machine: the simulator has its own collateral", "collateral-dir", "offline", "url", "ca-file", "amd-url")
	}
	return cli.Unused(cmd, "without --machine: it describes a simulated machine",
		"sim", "kind", "image", "image-version", "signer", "prod", "svn", "debug-enclave", "out-of-date-tcb")
}

func (f *flags) run(ctx context.Context, s *cli.Streams) error {
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	out, err := files.Open(f.report)
	if err != nil {
		return err
	}
	defer out.Drop()

	v := &findings{}
	if f.image.Machine != "" {
		err = f.examineSimulated(ctx, s, v)
	} else {
		err = f.examineHardware(ctx, s, v)
	}
	if err != nil {
		return err
	}

	if f.report != "" {
		if err := writeReport(out, v); err != nil {
			return err
		}
	}
	if err := s.Print(v, v.printText); err != nil {
		return err
	}
	switch {
	case !v.Ready:
		return errors.New("this machine produces no attestation evidence")
	case !v.Verified:
		return errors.New("this machine produces evidence, but it fails verification")
	}
	return nil
}

// writeReport writes the file of --report: the findings, and a description of this build and this machine.
func writeReport(out *files.Output, v *findings) error {
	report := struct {
		*findings
		Build  cli.Build `json:"claviger"`
		System string    `json:"system"`
		Kernel string    `json:"kernel,omitempty"`
		CPU    string    `json:"cpu,omitempty"`
	}{
		findings: v,
		Build:    cli.ReadBuild(),
		System:   runtime.GOOS + "/" + runtime.GOARCH,
		Kernel:   firstLineAfter("/proc/version", ""),
		CPU:      firstLineAfter("/proc/cpuinfo", "model name"),
	}
	raw, err := json.MarshalIndent(report, "", "  ")
	if err != nil {
		return err
	}
	return out.Write(append(raw, '\n'))
}

// firstLineAfter finds the first line of the named file that begins with prefix, and returns the rest of that line. It
// returns "" if there is no such line, or if the file cannot be read.
func firstLineAfter(name, prefix string) string {
	f, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	raw, _ := io.ReadAll(io.LimitReader(f, 64<<10)) // after an error, search the part that was read
	for text := range strings.Lines(string(raw)) {
		if rest, ok := strings.CutPrefix(text, prefix); ok {
			return strings.Trim(rest, " \t:\n")
		}
	}
	return ""
}

// examineHardware probes this machine for each kind of TEE, and evaluates the evidence of the first kind that produces any.
func (f *flags) examineHardware(ctx context.Context, s *cli.Streams, v *findings) error {
	if f.collateral.Dir == "" {
		cache, err := os.UserCacheDir()
		if err != nil {
			return cli.Usagef("--collateral-dir is missing: there is no directory for caches here (%v)", err)
		}
		f.collateral.Dir = filepath.Join(cache, "claviger", "collateral")
	}
	f.collateral.Names = platform.SettingNames{URL: "--url", AMDURL: "--amd-url", CA: "--ca-file"}
	if err := f.collateral.Resolve("."); err != nil {
		return &cli.UsageError{Err: err}
	}
	f.machine.Collateral = &f.collateral

	// The challenge is random, so that an Azure report from an earlier run does not appear to be bound to this quote.
	var challenge [64]byte
	rand.Read(challenge[:])
	v.Kinds = platform.Look(ctx, f.machine, challenge)
	for i := range v.Kinds {
		r := &v.Kinds[i]
		if !r.Ready() {
			continue
		}
		source, stop, err := f.collateral.Open(f.machine.Root, cli.Logger(s, false))
		if err != nil {
			return err
		}
		v.evaluateEvidence(ctx, r, trustSources{f.machine.Root, source, time.Now}, f.kernelHashes)
		isVM := v.tee != attest.SGX && v.tee != attest.Nitro
		if isVM && v.Constraint != "" && !f.trial && !hasMeasuredRoot(cmp.Or[tsm.Kernel](f.machine.Kernel, tsm.Linux{})) {
			v.withholdConstraints(unmeasuredRoot)
		}
		return stop()
	}
	return nil
}

// examineSimulated evaluates the evidence of the simulated machine that --machine names.
func (f *flags) examineSimulated(ctx context.Context, s *cli.Streams, v *findings) error {
	var err error
	f.cluster.Streams = s
	f.cluster.Sim, err = connect.FindWorld(s, f.cluster.Sim)
	if err != nil {
		return err
	}
	world, err := f.cluster.World()
	if err != nil {
		return err
	}
	tee, err := f.image.Launch(&connect.Target{World: world})
	if err != nil {
		return err
	}
	begun := time.Now()
	quote, err := tee.Quote(ctx, [64]byte{})
	if err != nil {
		return err
	}
	v.Simulated = true
	r := platform.Report{Kind: f.image.Kind, Title: "SIMULATED machine of kind " + f.image.Kind, Quote: quote, Took: time.Since(begun)}
	v.Kinds = []platform.Report{r}
	const kernelHashes = true // as if --kernel-hashes were given
	v.evaluateEvidence(ctx, &r, trustSources{world.Root(), world.Collateral, world.Now}, kernelHashes)
	return nil
}

// trustSources holds what evidence is verified against.
type trustSources struct {
	root       attest.Root
	collateral platform.Source
	now        func() time.Time // a simulated world's date can be ahead of this machine's
}

// evaluateEvidence verifies the evidence as a relying party would, and derives the constraints that match it. It
// records results and failures in v.
func (v *findings) evaluateEvidence(ctx context.Context, r *platform.Report, trust trustSources, kernelHashes bool) {
	v.Ready = true
	v.Kind = r.Kind
	v.Title = r.Title
	v.Seconds = r.Took.Seconds()
	q, err := attest.ParseEvidence(r.Quote)
	if err != nil {
		v.Problem = err.Error()
		return
	}
	if err := v.verifyEvidence(ctx, q, r.Quote, trust); err != nil {
		v.Problem = err.Error()
	}
	v.tee = q.TEE()
	v.NoNodes = v.tee == attest.Nitro || (q.SNP() != nil && q.SNP().SigningKey == snp.VLEK)
	v.Azure = assurancesOf(q)
	v.addConstraints(q, kernelHashes)
}

// addConstraints records the recommended constraint for the evidence and its alternatives, or the reason why there is none.
func (v *findings) addConstraints(q *attest.Quote, kernelHashes bool) {
	c, err := policy.Recommended(q, kernelHashes)
	if err != nil && q.SNP() != nil && !kernelHashes {
		v.Unnamed = unmeasuredKernel
		return
	}
	if err != nil {
		v.Unnamed = err.Error()
		return
	}
	if q.TEE() == attest.TDX {
		v.Reported = reportedRTMR0
	}
	c, v.Milan = admin.WithoutMilan(c)
	v.Constraint = c.String()
	v.Policy = policyLines(c)
	v.vm = q.SGX() == nil && !v.tee.OnAWS()
	if c, signed := admin.BySigner(q); signed {
		c, _ = admin.WithoutMilan(c)
		v.BySigner = &broadConstraint{Constraint: c.String(), Policy: policyLines(c), Trust: admin.SignerTrust}
	}
}

// withholdConstraints replaces the constraints by the reason why nobody should use them.
func (v *findings) withholdConstraints(reason string) {
	v.Unnamed = reason
	v.Constraint = ""
	v.Policy = ""
	v.Reported = ""
	v.BySigner = nil
}

const reportedRTMR0 = "RTMR0 is the value that this machine reports. It covers the host's ACPI tables, which contain code, so allow it only if you trust this host"

const unmeasuredKernel = "this machine proves only its firmware, so anybody who can start such a machine could obtain the keys. " +
	"If QEMU measures the kernel, run this command with --kernel-hashes"

// policyLines returns the lines of a policy document that allow c. It returns "" if a policy cannot express c, as for a
// machine in debug mode.
func policyLines(c policy.Constraint) string {
	a, err := govern.AlternativeOf(c)
	if err != nil {
		return ""
	}
	text, _ := admin.AllowText(a) // empty on error
	return text
}

// verifyEvidence verifies the quote against the vendor's collateral, and records its TCB status. A machine in debug
// mode fails, and so does one with a status that no policy accepts.
func (v *findings) verifyEvidence(ctx context.Context, q *attest.Quote, quote []byte, trust trustSources) error {
	verifier, err := attest.NewVerifier(attest.Config{Root: trust.root})
	if err != nil {
		return err
	}
	collateral, err := trust.collateral(ctx, quote)
	if err != nil {
		return fmt.Errorf("cannot obtain the vendor's collateral for this machine: %w", err)
	}
	verified, err := verifier.Verify(q, collateral, trust.now())
	if err != nil {
		return err
	}
	claims := verified.Claims()
	v.MachineID = fmt.Sprintf("%x", claims.Platform.ID())
	v.TCB = claims.TCB.Status
	v.Advisories = claims.TCB.Advisories
	v.firmware = nodepolicy.FirmwareOf(&claims)
	if claims.Debug {
		return errors.New("the machine is in debug mode, where its host can read its memory: restart it without debug mode")
	}
	if v.TCB == attest.StatusRevoked || v.TCB == attest.StatusNotSupported {
		return fmt.Errorf("its firmware has the status %s, which no policy accepts: update the BIOS and the TDX module, "+
			"if there is one, or use another machine", v.TCB)
	}
	v.Verified = true
	return nil
}

// printText prints the findings as text.
func (v *findings) printText(w io.Writer) {
	table := cli.Rows{W: w}
	if !v.Ready {
		v.printMissing(&table)
		return
	}
	table.Add("machine", "%s", v.Title)
	if v.MachineID != "" {
		table.Add("id of machine", "%s", v.MachineID) // 'cluster init --here' accepts only one row that begins with "machine"
	}
	table.Add("evidence", "obtained in %.2f s", v.Seconds)
	switch {
	case v.Verified && v.tee.OnAWS():
		table.Add("verified", "yes")
	case v.Verified && v.TCB == attest.StatusUpToDate:
		table.Add("verified", "yes; its firmware is up to date")
	case v.Verified:
		table.Add("verified", "yes; but its firmware is %s: %s", v.TCB, strings.Join(v.Advisories, " "))
	default:
		table.Add("verified", "NO: %s", v.Problem)
	}
	if v.Verified && v.firmware.Overdue {
		table.Add("overdue", "the cluster refuses this firmware, unless an exception accepts %s: %s", v.firmware.Processor, v.firmware.Date)
	}
	if v.Milan {
		table.Add("processor", "%s", admin.NotOnMilan)
	}
	if v.Azure != nil {
		v.Azure.addRows(&table)
	}
	if v.tee.OnAWS() {
		v.addAWSRows(&table)
	} else if v.NoNodes {
		table.Add("nodes", "cannot run here, because the evidence has no chip id. Bootstrap the cluster on another platform")
	}

	if v.Unnamed != "" {
		table.Add("constraint", "none: %s", v.Unnamed)
		return
	}
	table.Add("constraint", "%s", v.Constraint)
	if v.Reported != "" {
		table.Add("not checked", "%s", v.Reported)
	}
	if v.Policy != "" {
		fmt.Fprintf(w, "\nIn a policy:\n%s", v.Policy)
	}
	if v.vm {
		fmt.Fprint(w, "\nBind keys to a policy, never to this constraint. The provider's next firmware changes it, and such keys are then lost.\n")
	}
	if v.BySigner != nil {
		v.BySigner.printText(w, "Alternatively, pin the paravisor by its signer, so that Azure's updates need no approval.\n", !v.NoNodes)
	}
}

// printText prints the title, the explanation of what the user trusts, and the constraint as lines for a policy. If
// forNodes is set, it also prints the constraint for the node policy.
func (c *broadConstraint) printText(w io.Writer, title string, forNodes bool) {
	fmt.Fprintf(w, "\n%s%s\n", title, c.Trust)
	if forNodes {
		fmt.Fprintf(w, "\nIn the node policy:\n%s\n", c.Constraint)
	}
	if c.Policy != "" {
		fmt.Fprintf(w, "\nIn a policy:\n%s", c.Policy)
	}
}

// closestKind returns the kind of TEE for which the machine passes the most checks before one fails. It returns nil if
// the machine fails the first check of every kind.
func (v *findings) closestKind() *platform.Report {
	var closest *platform.Report
	mostPassed := 0
	for i := range v.Kinds {
		passed := 0
		for _, c := range v.Kinds[i].Checks {
			if c.State != platform.Met {
				break
			}
			passed++
		}
		if passed > mostPassed {
			closest = &v.Kinds[i]
			mostPassed = passed
		}
	}
	return closest
}

// printMissing explains why the machine produces no evidence. It lists the checks of the kind of TEE that the machine
// resembles most, or a remedy for each kind if it resembles none.
func (v *findings) printMissing(table *cli.Rows) {
	closest := v.closestKind()
	if closest == nil {
		table.Add("machine", "no TEE was found")
		for _, r := range v.Kinds {
			for _, c := range r.Checks {
				if c.State == platform.Missing {
					table.Add("no "+r.Kind, "%s", c.Remedy)
				}
			}
		}
		return
	}
	table.Add("machine", "%s, without evidence", closest.Title)
	for _, c := range closest.Checks {
		switch c.State {
		case platform.Met:
			table.Add("  there", "%s", c.Title)
		case platform.Missing:
			table.Add("  MISSING", "%s: %s", c.Title, c.Reason)
			table.Add("  to do", "%s", c.Remedy)
		}
	}
}
