package quote

import (
	"encoding/hex"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// inspection is the output of 'claviger quote inspect'. Nothing in it is verified, which its first field states.
type inspection struct {
	Verified   bool       `json:"verified"` // always false
	TEE        attest.TEE `json:"tee"`
	Version    int        `json:"quote_version"`
	Size       int        `json:"size"`                   // bytes
	QEVendorID string     `json:"qe_vendor_id,omitempty"` // Intel only
	ReportData string     `json:"report_data"`
	Debug      bool       `json:"debug"`
	SGX        *sgxFields `json:"sgx,omitempty"`
	TDX        *tdxFields `json:"tdx,omitempty"`

	SNP   map[string]any            `json:"snp,omitempty"` // with the same field names as in 'claviger evidence verify'
	Azure *azureFields              `json:"azure,omitempty"`
	Nitro *verification.NitroFields `json:"nitro,omitempty"` // for both NitroTPM and Nitro Enclaves

	Platform  *pckPlatform `json:"platform,omitempty"`
	MachineID string       `json:"machine_id,omitempty"`     // for the lists in cluster.yaml
	PCKError  string       `json:"platform_error,omitempty"` // why Platform is absent

	report *snp.Report    // the source of SNP, for the text output
	pcrs   map[int][]byte // the source of Azure.PCRs, for the text output
}

type sgxFields struct {
	MREnclave  string `json:"mrenclave"`
	MRSigner   string `json:"mrsigner"`
	ISVProdID  uint16 `json:"isv_prod_id"`
	ISVSVN     uint16 `json:"isv_svn"`
	Attributes string `json:"attributes"`
	CPUSVN     string `json:"cpu_svn"`
}

type tdxFields struct {
	MRTD         string    `json:"mrtd"`
	RTMR         [4]string `json:"rtmr"`
	MRSEAM       string    `json:"mrseam"`
	MRSignerSEAM string    `json:"mrsignerseam"`
	TDAttributes string    `json:"td_attributes"`
	XFAM         string    `json:"xfam"`
	TEETCBSVN    string    `json:"tee_tcb_svn"`
}

type azureFields struct {
	Paravisor string         `json:"paravisor"` // the hardware's launch measurement of the paravisor
	PCRs      map[int]string `json:"pcrs"`
}

type pckPlatform struct {
	FMSPC string `json:"fmspc,omitempty"`
	PCEID string `json:"pce_id,omitempty"`
	CA    string `json:"ca"` // the value for --ca; for AMD machines, the product
}

func quoteInspectCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "inspect FILE", Short: "Show the fields of a quote without verifying it",
		Long: `Shows the fields of an SGX or TDX quote, of SEV-SNP or Azure evidence, or of a NitroTPM or Nitro Enclave attestation
document. Nothing is verified, so any value could be forged. Use the printed FMSPC and CA to find the collateral for
'claviger quote verify'. AWS documents need none.`,
		Example: "  claviger quote inspect quote.bin\n  claviger quote inspect --json - <quote.bin",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			raw, err := files.Read(s, args[0], files.Quote)
			if err != nil {
				return err
			}
			q, err := attest.ParseEvidence(raw)
			if err != nil {
				return err
			}
			in := inspectQuote(q, len(raw))
			return s.Print(in, in.writeText)
		},
	}
}

func inspectQuote(q *attest.Quote, size int) *inspection {
	data := q.ReportData()
	in := &inspection{
		TEE:        q.TEE(),
		Version:    q.Version(),
		Size:       size,
		ReportData: hex.EncodeToString(data[:]),
		Debug:      q.Debug(),
		report:     q.SNP(),
	}
	if x := q.SGX(); x != nil {
		r := &x.Report
		in.QEVendorID = hex.EncodeToString(x.Header.QEVendorID[:])
		in.SGX = &sgxFields{
			MREnclave:  hex.EncodeToString(r.MREnclave[:]),
			MRSigner:   hex.EncodeToString(r.MRSigner[:]),
			ISVProdID:  r.ISVProdID,
			ISVSVN:     r.ISVSVN,
			Attributes: hex.EncodeToString(r.Attributes[:]),
			CPUSVN:     hex.EncodeToString(r.CPUSVN[:]),
		}
	}
	if x := q.TDX(); x != nil {
		b := &x.Body
		in.QEVendorID = hex.EncodeToString(x.Header.QEVendorID[:])
		in.TDX = &tdxFields{
			MRTD:         hex.EncodeToString(b.MRTD[:]),
			MRSEAM:       hex.EncodeToString(b.MRSEAM[:]),
			MRSignerSEAM: hex.EncodeToString(b.MRSignerSEAM[:]),
			TDAttributes: hex.EncodeToString(b.TDAttributes[:]),
			XFAM:         hex.EncodeToString(b.XFAM[:]),
			TEETCBSVN:    hex.EncodeToString(b.TEETCBSVN[:]),
		}
		for i := range b.RTMR {
			in.TDX.RTMR[i] = hex.EncodeToString(b.RTMR[i][:])
		}
	}
	if x := q.SNP(); x != nil {
		in.SNP = snp.Describe(x, "")
	}
	if paravisor, pcrs := q.Azure(); paravisor != nil {
		in.Azure = &azureFields{Paravisor: hex.EncodeToString(paravisor), PCRs: make(map[int]string)}
		for n, value := range pcrs {
			in.Azure.PCRs[n] = hex.EncodeToString(value)
		}
		in.pcrs = pcrs
	}
	if d := q.Nitro(); d != nil {
		in.Nitro = verification.FieldsOfDocument(d)
		return in
	}

	p, err := attest.PlatformOf(q)
	if err == nil {
		in.MachineID = fmt.Sprintf("%x", p.ID())
	}
	switch {
	case err != nil:
		in.PCKError = err.Error()
	case p.Product != "": // an AMD machine
		in.Platform = &pckPlatform{CA: string(p.Product)}
	default:
		in.Platform = &pckPlatform{FMSPC: hex.EncodeToString(p.FMSPC[:]), PCEID: hex.EncodeToString(p.PCEID[:]), CA: p.CA}
	}
	return in
}

func (in *inspection) writeText(w io.Writer) {
	fmt.Fprintf(w, "NOT VERIFIED: whoever wrote this file chose every value below.\n")
	table := cli.Rows{W: w}
	table.Add("quote", "%s version %d, %d bytes", in.TEE, in.Version, in.Size)
	if in.Nitro != nil {
		in.Nitro.WriteRows(table, in.TEE, in.Debug)
		return
	}
	if x := in.SGX; x != nil {
		table.Add("MRENCLAVE", "%v", x.MREnclave)
		table.Add("MRSIGNER", "%v", x.MRSigner)
		table.Add("product, SVN", "%d, %d", x.ISVProdID, x.ISVSVN)
		table.Add("attributes", "%v", x.Attributes)
		table.Add("CPUSVN", "%v", x.CPUSVN)
	}
	if x := in.TDX; x != nil {
		table.Add("MRTD", "%v", x.MRTD)
		for i, r := range x.RTMR {
			table.Add(fmt.Sprintf("RTMR%d", i), "%v", r)
		}
		table.Add("MRSEAM", "%v", x.MRSEAM)
		table.Add("TD attributes", "%v", x.TDAttributes)
		table.Add("XFAM", "%v", x.XFAM)
		table.Add("TEE TCB SVN", "%v", x.TEETCBSVN)
	}
	if in.report != nil {
		verification.WriteSNP(table, in.report)
	}
	if x := in.Azure; x != nil {
		table.Add("paravisor", "%s", x.Paravisor)
		verification.WritePCRs(table, in.pcrs)
	}
	table.Add("debug", "%v", in.Debug)
	table.Add("report data", "%v", in.ReportData)
	switch p := in.Platform; {
	case p == nil:
		table.Add("platform", "unknown: %s", in.PCKError)
	case p.FMSPC == "":
		table.Add("platform", "AMD %s", p.CA)
	default:
		table.Add("platform", "FMSPC %s, PCE %s, %s CA", p.FMSPC, p.PCEID, p.CA)
	}
	if in.MachineID != "" {
		table.Add("machine id", "%s", in.MachineID)
	}
}
