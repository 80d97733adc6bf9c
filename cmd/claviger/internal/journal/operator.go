package journal

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// proofText is what an operator signs of an entry. It lists the fields, so that later fields do not invalidate a proof.
func (e *Entry) proofText() []byte {
	text, _ := json.Marshal([]any{"claviger/journal/v1", e.Cluster, e.Epoch, e.Index, e.Done, e.Refused, e.Operator, e.Recovery,
		append([]string{}, e.Command...), append([]string{}, e.Says...)})
	return text
}

// RecordOperator signs an entry with operators' keys, and appends it to their journals. The map's keys are file names.
func RecordOperator(s *cli.Streams, keys map[string]ed25519.PrivateKey, e Entry) {
	for name, key := range keys {
		e.Proof = api.Approve(e.proofText(), key)
		Append(s, PathsToWrite(s, name), e)
	}
}

// Prover returns the public key of the operator who has signed the entry.
func (e *Entry) Prover() ([]byte, error) {
	if len(e.Proof) != 1 || len(e.Proof[0].Key) != ed25519.PublicKeySize || !ed25519.Verify(e.Proof[0].Key, e.proofText(), e.Proof[0].Signature) {
		return nil, fmt.Errorf("%s was edited: the operator's signature is wrong", e.Origin)
	}
	return e.Proof[0].Key, nil
}

// CommandLine returns the arguments of a running command, without the flags that select the cluster and collect signatures.
func CommandLine(cmd *cobra.Command) []string {
	words := append(strings.Fields(cmd.CommandPath())[1:], cmd.Flags().Args()...)
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if slices.Contains([]string{"key", "with", "out", "json", "cluster", "sim", "endpoint", "min-epoch", "timeout"}, f.Name) {
			return
		}
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		for _, value := range values {
			if f.NoOptDefVal == "" {
				words = append(words, "--"+f.Name, value)
			} else {
				words = append(words, strings.TrimSuffix("--"+f.Name+"="+value, "="+f.NoOptDefVal))
			}
		}
	})
	return words
}

// IsAheadOf reports whether the entry has seen a later state of the cluster than the source of a recovery.
func (e *Entry) IsAheadOf(source api.RecoverySource) bool {
	return e.Epoch > source.Epoch || (e.Epoch == source.Epoch && (e.Index > source.Applied || e.LogSize > source.LogSize))
}

// CheckRecovery demands that a recovery admits a loss which a journal reveals.
func CheckRecovery(s *cli.Streams, paths []string, st *api.RecoveryStatement) error {
	for _, e := range ReadIntact(s, paths, st.ClusterID) {
		if e.IsAheadOf(st.Source) && !st.AcceptsEntries() {
			return cli.Usagef("the source is an outdated copy: %s has seen a later state of the cluster.\n"+
				"Recover from a newer archive, or add --accept-lost-entries and read the statement again.\n"+
				"If another operator has already signed without that flag, all sign again with a higher --epoch", e.Origin)
		}
	}
	return nil
}
