package cluster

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

// epochMemory is what an operator remembers beside a key: per cluster the highest epoch ever signed, by which statement and for
// which enclave, and the highest version of the node policy ever seen. An operator who forgets signs an epoch twice, and then two enclaves open
// it: see raftstore/model, "operator signs an epoch twice".
//
// KEY.epochs is written by whichever program signs next: it keeps to the rules of package statefile.
type epochMemory struct {
	Clusters []rememberedEpoch `json:"clusters"`
	rest     statefile.Rest
}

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

// memoryFile lies beside the key itself, whatever link leads there: every way to the key has the same memory.
func memoryFile(key string) string {
	if real, err := filepath.EvalSymlinks(key); err == nil {
		key = real
	}
	return key + ".epochs"
}

// readMemory reads what is remembered of a key. Earlier releases kept it beside a link.
func readMemory(s *cli.Streams, key string) (*epochMemory, error) {
	m, err := readMemoryFile(s, memoryFile(key))
	if beside := key + ".epochs"; err == nil && beside != memoryFile(key) {
		var more *epochMemory
		if more, err = readMemoryFile(s, beside); err == nil {
			m.Clusters = append(m.Clusters, more.Clusters...)
		}
	}
	if err != nil {
		return nil, err
	}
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
	if err := statefile.Read(raw, memoryVersion, &m); errors.Is(err, statefile.ErrLater) {
		return nil, fmt.Errorf("%s: %w; nothing was signed", name, err)
	} else if err != nil {
		return nil, fmt.Errorf("cannot read from %s which epochs this key has signed; restore the file before you sign: %w", name, err)
	}
	return &m, nil
}

// allow refuses what this key must not sign: an epoch that is not above the highest signed, unless it is the very same
// statement; a node policy below one that was seen; and a second enclave while the first may have opened the epoch that it was
// signed for, which a history of an earlier epoch (source) does not show: unless the operator says that it has ended.
func (m *epochMemory) allow(r rememberedEpoch, source uint64, ended []string) error {
	for _, old := range m.Clusters {
		switch {
		case old.ClusterID != r.ClusterID:
		case r.Epoch < old.Epoch, r.Epoch == old.Epoch && r.Statement != old.Statement:
			return fmt.Errorf("this key has already signed a different statement for epoch %d, and an epoch can be signed only once; if that epoch was never opened, use --epoch %d or higher",
				old.Epoch, old.Epoch+1)
		case r.NodePolicy < old.NodePolicy:
			return fmt.Errorf("this key has seen version %d of the node policy, but that archive has version %d: it is an outdated copy", old.NodePolicy, r.NodePolicy)
		case source < old.Epoch && !old.Enclave.IsZero() && old.Enclave != r.Enclave && !namesEnclave(ended, old.Enclave):
			return fmt.Errorf("this key has signed epoch %d for another enclave, which may have opened it and still be serving, "+
				"but your source is from epoch %d. Recover from that enclave's archive, or make sure that it has stopped and pass --ended %.16s", old.Epoch, source, old.Enclave)
		}
	}
	return nil
}

// namesEnclave reports whether an id is in a list, by minRead digits of it or more.
func namesEnclave(list []string, id api.ID) bool {
	return slices.ContainsFunc(list, func(name string) bool { return len(name) >= minRead && strings.HasPrefix(id.String(), name) })
}

// remember writes the memory before the signature leaves this process.
func (m *epochMemory) remember(key string, r rememberedEpoch) error {
	m.Clusters = slices.DeleteFunc(m.Clusters, func(old rememberedEpoch) bool {
		if old.ClusterID == r.ClusterID {
			r.rest = old.rest // what a later program remembers of the cluster
		}
		return old.ClusterID == r.ClusterID
	})
	m.Clusters = append(m.Clusters, r)
	raw, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	raw = append(raw, '\n')
	err = files.Replace(memoryFile(key), raw)
	beside := key + ".epochs"
	if beside == memoryFile(key) {
		return err
	}
	if _, none := os.Lstat(beside); err == nil && errors.Is(none, fs.ErrNotExist) {
		return nil
	}
	return files.Replace(beside, raw) // a command of an earlier release reads this one only, or the key lies on a disk that nobody writes to
}
