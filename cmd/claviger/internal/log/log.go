// Package log implements 'claviger log', which publishes, monitors and verifies the transparency log of key releases.
package log

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// maxReceiptFile is the maximum size of a receipt file in bytes. A receipt consists of a record, an inclusion proof and
// a signature, in JSON.
const maxReceiptFile = 64 << 10

// Command returns the command group 'claviger log'.
func Command(s *cli.Streams) *cobra.Command {
	cmd := cli.Group("log", "Publish, monitor and verify the transparency log of key releases")
	cmd.AddCommand(logVerifyCommand(s), logPublishCommand(s), logWatchCommand(s), logKeyCommand(s))
	return cmd
}

func logVerifyCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var logLocation, witnesses string
	cmd := &cobra.Command{
		Use: "verify RECEIPT", Short: "Check the receipt of a key release offline, and show what it records",
		Long: `Verifies a receipt offline: the pinned cluster signed the log head, the key release is included in that log, and the
record matches its commitment. The command then shows who obtained which key, and when. RECEIPT is a file, or - for
standard input.

Each key comes with a receipt ('claviger key derive --receipt', or Receipt in the Go client). Without its receipt, the
log reveals nothing about a record.

--log also checks the receipt against the published log, which detects receipts from a forked cluster. --witnesses
requires cosignatures on that log, so that the operator of a fork cannot show you a log of its own.`,
		Example: `  claviger log verify receipt.json --cluster cluster.json
  claviger log verify receipt.json --cluster cluster.json --log https://log.example.com --witnesses witnesses.txt
  claviger log verify - --cluster cluster.json --json <receipt.json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return verifyReceipt(cmd.Context(), s, &cluster, args[0], logLocation, witnesses)
		},
	}
	cluster.RegisterOffline(s, cmd.Flags())
	cmd.Flags().StringVar(&logLocation, "log", "", "`directory` or address of the published log")
	cmd.Flags().StringVar(&witnesses, "witnesses", "", "`file` with the log's witnesses and their quorum")
	return cmd
}

// verifiedReceipt is the result of 'claviger log verify'.
type verifiedReceipt struct {
	ClusterID   api.ID    `json:"cluster_id"`
	Epoch       uint64    `json:"epoch"`
	Index       uint64    `json:"log_index"`
	LogSize     uint64    `json:"log_size"` // the size of the log at the head that the cluster signed
	LogRoot     api.ID    `json:"log_root"`
	Time        time.Time `json:"time"`
	Name        string    `json:"name"`
	Purpose     string    `json:"purpose"`
	Constraint  string    `json:"constraint"`
	Realm       string    `json:"realm"`
	Generation  uint64    `json:"generation"`
	Counter     uint64    `json:"counter"`
	TEE         string    `json:"tee"`
	Measurement string    `json:"measurement"`
	Build       api.Build `json:"build"`
	Platform    api.ID    `json:"platform"`
	TCBStatus   string    `json:"tcb_status"`
	NodePolicy  uint64    `json:"node_policy"`
	Collateral  uint64    `json:"collateral_version"`
	Published   string    `json:"published,omitempty"` // the location of the published log that the receipt was checked against
}

// verifyReceipt verifies the receipt in the named file, and prints what it records. If logLocation is set, it also checks
// the receipt against the log that is published there.
func verifyReceipt(ctx context.Context, s *cli.Streams, cluster *connect.Flags, name, logLocation, witnesses string) error {
	if logLocation == "" && witnesses != "" {
		return cli.Usagef("--witnesses requires --log, the published log that they cosign")
	}
	file, err := cluster.PinnedOffline()
	if err != nil {
		return err
	}
	raw, err := s.ReadText(name, maxReceiptFile)
	if err != nil {
		return err
	}
	var r api.Receipt
	if err := api.DecodeJSON(raw, maxReceiptFile, &r); err != nil {
		return fmt.Errorf("%s is not a receipt: %w", name, err)
	}
	record, err := r.Verify(file.IdentityKey, file.ClusterID)
	if err != nil {
		return err
	}
	if logLocation != "" {
		w, err := connect.NewWatcher(s, file, logLocation, witnesses)
		if err != nil {
			return err
		}
		if err := w.Check(ctx, &r); err != nil {
			return err
		}
	}

	out := verifiedReceipt{
		ClusterID:   r.ClusterID,
		Epoch:       r.Epoch,
		Index:       r.Index,
		LogSize:     r.TreeSize,
		LogRoot:     r.RootHash,
		Time:        time.Unix(record.Time, 0).UTC(),
		Name:        record.Name,
		Purpose:     record.Purpose,
		Constraint:  record.Constraint,
		Realm:       record.Realm,
		Generation:  record.Generation,
		Counter:     record.Counter,
		TEE:         record.TEE,
		Measurement: measurementOf(record),
		Build:       record.Build(),
		Platform:    record.Platform,
		TCBStatus:   record.Status,
		NodePolicy:  record.NodePolicy,
		Collateral:  record.Collateral,
		Published:   logLocation,
	}
	return s.Print(out, out.printText)
}

// measurementOf returns the registers that records had up to version 0.10.0, because scripts compare the field "measurement".
func measurementOf(record *api.Record) string {
	const azureSize = 240 // bytes, without PCR2
	switch attest.TEE(record.TEE) {
	case attest.TDX:
		return record.Build().Measurement
	case attest.AzureSNP, attest.AzureTDX:
		return fmt.Sprintf("%.*x", azureSize, record.Measurement)
	}
	return fmt.Sprintf("%x", record.Measurement)
}

func (r verifiedReceipt) printText(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("receipt", "genuine: key release %d of %d in the log of cluster %s, epoch %d", r.Index, r.LogSize, r.ClusterID, r.Epoch)
	if r.Published != "" {
		table.Add("published", "in the log at %s", r.Published)
	}
	table.Add("at", "%s", r.Time.Format(time.RFC3339))
	switch r.Purpose {
	case api.RecordSecret:
		table.Add("secret", "%q, version %d", r.Name, r.Counter)
	case api.RecordCertificate:
		table.Add("certificate", "for the public key with SHA-256 %q, by the CA of generation %d", r.Name, r.Generation)
	default:
		table.Add("key", "%q for %s, generation %d, realm %s", r.Name, r.Purpose, r.Generation, r.Realm)
	}
	table.Add("bound to", "%s", r.Constraint)
	table.Add("released to", "%s enclave %s", r.TEE, r.Measurement)
	if attest.TEE(r.TEE) != attest.SGX {
		table.Add("build", "%s", clusterstatus.BuildText(r.Build))
	}
	table.Add("on platform", "%s, TCB %s", r.Platform, r.TCBStatus)
}
