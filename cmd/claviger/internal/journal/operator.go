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

// proofText returns the bytes that an operator signs for an entry. It lists the fields explicitly, so that adding a field to
// Entry does not invalidate existing proofs.
func (e *Entry) proofText() []byte {
	// The lists are copied so that nil and empty both encode as [].
	fields := []any{"claviger/journal/v1", e.Cluster, e.Epoch, e.Index, e.Done, e.Refused, e.Operator, e.Recovery,
		append([]string{}, e.Command...), append([]string{}, e.Says...)}
	if e.Machines != nil {
		fields = append(fields, e.Machines)
	}
	if e.Exceptions != nil {
		fields = append(fields, api.AdminExceptions, e.Exceptions)
	}
	text, _ := json.Marshal(fields)
	return text
}

// RecordOperator is like Record, and first signs the entry with each operator's key. The map's keys are file names.
func RecordOperator(s *cli.Streams, keys map[string]ed25519.PrivateKey, e Entry) error {
	for name, key := range keys {
		if err := Record(PathsToWrite(s, name), e.provedBy(key)); err != nil {
			return err
		}
	}
	return nil
}

// AppendOperator is like RecordOperator, but only warns of a failure, as Append does.
func AppendOperator(s *cli.Streams, keys map[string]ed25519.PrivateKey, e Entry) {
	for name, key := range keys {
		Append(s, PathsToWrite(s, name), e.provedBy(key))
	}
}

func (e Entry) provedBy(key ed25519.PrivateKey) Entry {
	e.Proof = api.Approve(e.proofText(), key)
	return e
}

// Prover verifies the entry's Proof, which is an operator's signature of the entry, and returns that operator's public key.
func (e *Entry) Prover() ([]byte, error) {
	wellFormed := len(e.Proof) == 1 && len(e.Proof[0].Key) == ed25519.PublicKeySize
	if !wellFormed || !ed25519.Verify(e.Proof[0].Key, e.proofText(), e.Proof[0].Signature) {
		return nil, fmt.Errorf("%s was edited: the operator's signature is wrong", e.Origin)
	}
	return e.Proof[0].Key, nil
}

// CommandLine returns the arguments of a running command, without the flags that select the cluster and collect signatures.
func CommandLine(cmd *cobra.Command) []string {
	words := append(strings.Fields(cmd.CommandPath())[1:], cmd.Flags().Args()...) // [1:] drops the program's name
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
				// The value is optional, as for a Boolean flag. It must follow "=", and is left out if it is the implied one.
				words = append(words, strings.TrimSuffix("--"+f.Name+"="+value, "="+f.NoOptDefVal))
			}
		}
	})
	return words
}

// IsAheadOf reports whether the entry records a later state of the cluster than the source of a recovery has.
func (e *Entry) IsAheadOf(source api.RecoverySource) bool {
	if e.Epoch != source.Epoch {
		return e.Epoch > source.Epoch
	}
	return e.Index > source.Applied || e.LogSize > source.LogSize
}
