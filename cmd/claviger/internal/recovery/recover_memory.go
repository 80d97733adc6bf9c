package recovery

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// epochMemory is the content of KEY.epochs, the file beside an operator's key that records which recoveries the key has
// signed. Without this record, an operator could sign the same epoch twice, and two enclaves would then open it. See
// "operator signs an epoch twice" in raftstore/model.
//
// Any release of this program may be the next to rewrite the file, so its format follows the rules of package statefile.
type epochMemory struct {
	Clusters []rememberedEpoch `json:"clusters"`
	rest     statefile.Rest    // fields that only later releases know
}

// rememberedEpoch describes the last recovery that a key has signed for one cluster. Epoch and NodePolicy are therefore
// the highest epoch and the highest node policy version that the key has signed.
type rememberedEpoch struct {
	ClusterID  api.ID `json:"cluster_id"`
	Epoch      uint64 `json:"epoch"`
	Statement  api.ID `json:"statement_sha256"`
	NodePolicy uint64 `json:"node_policy_version"`
	Enclave    api.ID `json:"enclave"`
	rest       statefile.Rest
}

// UnmarshalJSON implements json.Unmarshaler.
func (m *epochMemory) UnmarshalJSON(raw []byte) (err error) {
	type known epochMemory
	m.rest, err = statefile.Split(raw, (*known)(m))
	return err
}

// MarshalJSON implements json.Marshaler.
func (m epochMemory) MarshalJSON() ([]byte, error) {
	type known epochMemory
	return m.rest.Join(known(m))
}

// UnmarshalJSON implements json.Unmarshaler.
func (r *rememberedEpoch) UnmarshalJSON(raw []byte) (err error) {
	type known rememberedEpoch
	r.rest, err = statefile.Split(raw, (*known)(r))
	return err
}

// MarshalJSON implements json.Marshaler.
func (r rememberedEpoch) MarshalJSON() ([]byte, error) {
	type known rememberedEpoch
	return r.rest.Join(known(r))
}

const (
	maxMemoryFile = 1 << 20
	memoryVersion = 1 // of the format, see package statefile
)

// memoryFile returns the path of KEY.epochs for a key file. It resolves symbolic links, so that all paths to a key share
// the same file.
func memoryFile(key string) string {
	if target, err := filepath.EvalSymlinks(key); err == nil {
		key = target
	}
	return key + ".epochs"
}

// readMemory reads the KEY.epochs file of a key. If the key's path is a symbolic link, it also reads the file beside the
// link, which is where earlier releases kept it.
func readMemory(s *cli.Streams, key string) (*epochMemory, error) {
	m, err := readMemoryFile(s, memoryFile(key))
	if err != nil {
		return nil, err
	}
	besideLink := key + ".epochs"
	if besideLink == memoryFile(key) {
		return m, nil
	}
	more, err := readMemoryFile(s, besideLink)
	if err != nil {
		return nil, err
	}
	m.Clusters = append(m.Clusters, more.Clusters...)
	return m, nil
}

// rememberedEpochs returns the last recovery of a cluster that each key has signed.
func rememberedEpochs(s *cli.Streams, keys []string, cluster api.ID) ([]rememberedEpoch, error) {
	var list []rememberedEpoch
	for _, key := range keys {
		memory, err := readMemory(s, key)
		if err != nil {
			return nil, err
		}
		for _, r := range memory.Clusters {
			if r.ClusterID == cluster {
				list = append(list, r)
			}
		}
	}
	return list, nil
}

func readMemoryFile(s *cli.Streams, name string) (*epochMemory, error) {
	var m epochMemory
	raw, err := s.ReadFile(name, maxMemoryFile)
	if _, usage := errors.AsType[*cli.UsageError](err); usage || errors.Is(err, fs.ErrNotExist) {
		return &m, nil // nothing has been signed with this key here
	}
	if err != nil {
		return nil, err
	}
	err = statefile.Read(raw, memoryVersion, &m)
	if errors.Is(err, statefile.ErrLater) {
		return nil, fmt.Errorf("%s: %w; nothing was signed", name, err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read from %s which epochs this key has signed; restore the file before you sign: %w", name, err)
	}
	return &m, nil
}

// checkMaySign returns an error if the key must not sign the recovery next, whose source archive is from sourceEpoch. The
// list ended has the enclaves that the operator has declared to be stopped, with --ended.
func (m *epochMemory) checkMaySign(next rememberedEpoch, sourceEpoch uint64, ended []string) error {
	for _, old := range m.Clusters {
		if old.ClusterID != next.ClusterID {
			continue
		}

		// The epoch must be above the last one signed, unless the statement is exactly the same.
		signsEpochTwice := next.Epoch == old.Epoch && next.Statement != old.Statement
		if next.Epoch < old.Epoch || signsEpochTwice {
			return fmt.Errorf(
				"this key has already signed a different statement for epoch %d, and an epoch can be signed only once; if that epoch was never opened, use --epoch %d or higher",
				old.Epoch, old.Epoch+1)
		}

		// The node policy must not be rolled back.
		if next.NodePolicy < old.NodePolicy {
			return fmt.Errorf("this key has seen version %d of the node policy, but that archive has version %d: it is an outdated copy",
				old.NodePolicy, next.NodePolicy)
		}

		// The enclave that the key approved last may have opened its epoch, and an archive from an earlier epoch would
		// not show that. The operator must then confirm that this enclave has stopped.
		approvedOtherEnclave := !old.Enclave.IsZero() && old.Enclave != next.Enclave
		if sourceEpoch < old.Epoch && approvedOtherEnclave && !namesEnclave(ended, old.Enclave) {
			return fmt.Errorf("this key has signed epoch %d for another enclave, which may have opened it and still be serving, "+
				"but your source is from epoch %d. Recover from that enclave's archive, or make sure that it has stopped and pass --ended %.16s",
				old.Epoch, sourceEpoch, old.Enclave)
		}
	}
	return nil
}

// namesEnclave reports whether list contains a prefix of id with at least minHashDigits digits.
func namesEnclave(list []string, id api.ID) bool {
	return slices.ContainsFunc(list, func(name string) bool { return len(name) >= minHashDigits && strings.HasPrefix(id.String(), name) })
}

// recordSignature replaces the cluster's entry with r, and writes KEY.epochs. It must be called before the signature
// leaves this process.
func (m *epochMemory) recordSignature(key string, r rememberedEpoch) error {
	for _, old := range m.Clusters {
		if old.ClusterID == r.ClusterID {
			r.rest = old.rest // preserve the fields that a later release has written
		}
	}
	m.Clusters = slices.DeleteFunc(m.Clusters, func(old rememberedEpoch) bool { return old.ClusterID == r.ClusterID })
	m.Clusters = append(m.Clusters, r)
	raw, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	raw = append(raw, '\n')

	writeErr := files.Replace(memoryFile(key), raw)
	besideLink := key + ".epochs"
	if besideLink == memoryFile(key) {
		return writeErr
	}

	// The key's path is a symbolic link. The file beside the link is written too in two cases: if it exists, because an earlier
	// release reads only that file, and if the first write has failed, because the key may be on a read-only disk.
	_, statErr := os.Lstat(besideLink)
	if writeErr == nil && errors.Is(statErr, fs.ErrNotExist) {
		return nil
	}
	return files.Replace(besideLink, raw)
}
