package policy

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

type policyNewFlags struct {
	quotes, builds, approvers []string
	writers                   []string
	certificates              govern.Certificates
	threshold                 uint64
	signer, kernelHashes      bool
	firmwareSigner            bool
}

func policyNewCommand(s *cli.Streams) *cobra.Command {
	var f policyNewFlags
	cmd := &cobra.Command{
		Use: "new TEAM/NAME", Short: "Generate a policy file",
		Long: `Prints a policy in YAML. Each --from-quote allows the code that produced the quote: an SGX enclave by MRENCLAVE (with
--signer, by signer, product and minimum security version); a TD by MRTD, RTMR1 and RTMR2; a NitroTPM instance by PCR 2, 4,
8, 9, 11 and 12; a Nitro Enclave by PCR 0, 1 and 2, under any IAM role unless you add pcr3. The quote is not verified, so
compare the measurements with a build that you trust. --allow takes measurements as logs and refusals print them.
` + rtmr0Help + "\n" + processorsHelp + `

--firmware-signer identifies a VM on Azure's AMD machines by its PCRs and by its paravisor's signer and minimum version.
Paravisor updates then need no approval.
` + SignerTrust + `

A policy can start without any builds. An app that embeds the policy id can be measured only after the policy has been
created.`,
		Example: `  claviger policy new acme/orders --approver alice.pub --approver bob.pub --threshold 2 >orders.yaml
  claviger policy new acme/orders --approver alice.pub --from-quote quote.bin >orders.yaml`,
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			d := &govern.Document{Policy: args[0], Approvers: govern.Approvers{Threshold: f.threshold}}
			if len(f.approvers) == 0 {
				return cli.Usagef("--approver is missing: specify the public SSH key of each person who approves changes")
			}
			for _, name := range f.approvers {
				key, err := cluster.ReadSSHKey(s, name)
				if err != nil {
					return err
				}
				d.Approvers.Keys = append(d.Approvers.Keys, key.String())
			}
			for _, name := range f.writers {
				key, err := cluster.ReadSSHKey(s, name)
				if err != nil {
					return err
				}
				d.Writers = append(d.Writers, key.String())
			}
			if len(f.certificates.DNS) > 0 || f.certificates.Lifetime != "" {
				d.Certificates = &f.certificates
			}
			if f.firmwareSigner && len(f.quotes) == 0 {
				return cli.Usagef("--firmware-signer needs --from-quote: the quote names the signer")
			}
			for _, name := range f.quotes {
				a, err := f.alternative(s, name)
				if err != nil {
					return err
				}
				warnIfWeak(s, "the build in "+name, a)
				d.Allow = append(d.Allow, a)
			}
			if f.signer && !slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool { return a.SGX != nil }) {
				return cli.Usagef("--signer has no effect without --from-quote and the quote of an SGX enclave")
			}
			if f.kernelHashes && !slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool { return a.SNP != nil && a.SNP.KernelHashes }) {
				return cli.Usagef("--kernel-hashes has no effect without --from-quote and evidence of an SEV-SNP guest; with --allow, write KERNEL_HASHES")
			}
			for _, text := range f.builds {
				a, err := buildOf(s, "--allow", text)
				if err != nil {
					return err
				}
				d.Allow = append(d.Allow, a)
			}
			d, err := d.Normal()
			if err != nil {
				return &cli.UsageError{Err: err}
			}
			if s.JSON {
				return s.Print(d, nil)
			}
			text, err := DocumentText(d)
			if err != nil {
				return err
			}
			_, err = s.Out.Write(text)
			return err
		},
	}
	flags := cmd.Flags()
	flags.StringArrayVar(&f.approvers, "approver", nil, "`file` with the public SSH key of an approver; may be repeated")
	flags.Uint64Var(&f.threshold, "threshold", 1, "how many approvers must sign a change")
	flags.StringArrayVar(&f.writers, "writer", nil, "`file` with a public SSH key that may put and delete secrets alone; may be repeated")
	flags.StringArrayVar(&f.certificates.DNS, "dns", nil, "DNS `name` in the policy's certificates; may be repeated")
	flags.StringVar(&f.certificates.Lifetime, "certificate-lifetime", "", "`duration` of the policy's certificates, from 5s to 168h; default 24h")
	flags.StringArrayVar(&f.quotes, "from-quote", nil, "`file` with a quote of code to allow; may be repeated")
	flags.StringArrayVar(&f.builds, "allow", nil, "`build` to allow: C:<mrenclave>, TD:<mrtd> RTMR0:<…> RTMR1:<…> RTMR2:<…>, or what 'claviger here' prints, such as NITROTPM:<pcr4> …; may be repeated")
	flags.BoolVar(&f.kernelHashes, "kernel-hashes", false, "the host adds the hashes of kernel, initial file system and command line to the measurements of SEV-SNP guests (QEMU: kernel-hashes=on)")
	flags.BoolVar(&f.signer, "signer", false, "identify SGX enclaves by signer, product and security version")
	flags.BoolVar(&f.firmwareSigner, "firmware-signer", false, "identify the paravisor of VMs on Azure's AMD machines by its signer and minimum version")
	return cmd
}

func (f *policyNewFlags) alternative(s *cli.Streams, name string) (a govern.Alternative, err error) {
	raw, err := files.Read(s, name, files.Quote)
	if err != nil {
		return a, err
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return a, fmt.Errorf("%s: %w", name, err)
	}
	if q.Debug() {
		return a, fmt.Errorf("%s: the quote is from debug mode, where the host can read the memory; policies allow only production builds", name)
	}
	if x := q.SGX(); x != nil && f.signer {
		product := x.Report.ISVProdID
		a.SGX = &govern.SGX{Signer: hex.EncodeToString(x.Report.MRSigner[:]), Product: &product, MinSVN: x.Report.ISVSVN}
		return a, nil
	}
	c, err := policy.Recommended(q, f.kernelHashes)
	if err != nil {
		return a, fmt.Errorf("%s: %w", name, err)
	}
	switch bySigner, signed := BySigner(q); {
	case f.firmwareSigner && !signed:
		return a, cli.Usagef("--firmware-signer: %s shows no signed firmware; only VMs on Azure's AMD machines have one. Specify this build with --allow", name)
	case f.firmwareSigner:
		c = bySigner
		fmt.Fprintf(s.Err, "%s: the policy names the paravisor by its signer.\n%s\n", name, SignerTrust)
	case signed:
		fmt.Fprintf(s.Err, "%s: this VM waits for the approvers after each update of Azure's paravisor. --firmware-signer names its signer instead.\n%s\n", name, SignerTrust)
	}
	if OnMilan(c) {
		return a, cli.Usagef("%s is from AMD's Milan. %s If you accept that, write: --allow '%s'", name, MilanTrust, c)
	}
	return govern.AlternativeOf(c)
}

// DocumentText is a policy as its owners keep it.
func DocumentText(d *govern.Document) ([]byte, error) { return inYAML(d) }

// AllowText is the part of a policy that lets in one build.
func AllowText(a govern.Alternative) (string, error) {
	text, err := inYAML(struct {
		Allow []govern.Alternative `yaml:"allow"`
	}{[]govern.Alternative{a}})
	return string(text), err
}

func inYAML(d any) ([]byte, error) {
	var b bytes.Buffer
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	if err := e.Encode(d); err != nil {
		return nil, err
	}
	return b.Bytes(), e.Close()
}
