package api_test

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/claviger/claviger/internal/testing/formatvectors"
	"github.com/claviger/claviger/kds/api"
)

// recordFields has the elements of a record, as docs/reference/vectors/records.json names them.
type recordFields struct {
	Label       string            `json:"label"`
	ClusterID   api.ID            `json:"cluster_id"`
	Epoch       uint64            `json:"epoch"`
	RequestID   formatvectors.Hex `json:"request_id"`
	Realm       string            `json:"realm"`
	Constraint  string            `json:"constraint"`
	Name        string            `json:"name"`
	Purpose     string            `json:"purpose"`
	Generation  uint64            `json:"generation"`
	Counter     uint64            `json:"counter"`
	Collateral  uint64            `json:"collateral"`
	NodePolicy  uint64            `json:"node_policy"`
	TEE         string            `json:"tee"`
	Measurement formatvectors.Hex `json:"measurement"`
	Platform    api.ID            `json:"platform"`
	Status      string            `json:"status"`
	Time        int64             `json:"time"`
}

func (f *recordFields) asRecord() *api.Record {
	return &api.Record{
		Label: f.Label, ClusterID: f.ClusterID, Epoch: f.Epoch, RequestID: [16]byte(f.RequestID),
		Realm: f.Realm, Constraint: f.Constraint, Name: f.Name, Purpose: f.Purpose,
		Generation: f.Generation, Counter: f.Counter, Collateral: f.Collateral, NodePolicy: f.NodePolicy,
		TEE: f.TEE, Measurement: f.Measurement, Platform: f.Platform, Status: f.Status, Time: f.Time,
	}
}

func TestPublishedVectors(t *testing.T) {
	t.Parallel()
	var file struct {
		Description string `json:"description"`
		Vectors     []struct {
			Fields  recordFields      `json:"fields"`
			Record  formatvectors.Hex `json:"record"`
			Opening api.ID            `json:"opening"`
			Leaf    api.ID            `json:"leaf"`
		} `json:"vectors"`
	}
	formatvectors.Read(t, "records.json", &file)
	if len(file.Vectors) == 0 {
		t.Fatal("found no vectors")
	}
	for _, v := range file.Vectors {
		want := v.Fields.asRecord()
		if parsed, err := api.ParseRecord(v.Record); err != nil || !reflect.DeepEqual(parsed, want) {
			t.Errorf("ParseRecord = %+v, %v; want %+v", parsed, err, want)
		}
		if encoded, err := want.Marshal(); err != nil || !bytes.Equal(encoded, v.Record) {
			t.Errorf("Marshal = %x, %v; want %x", encoded, err, v.Record)
		}
		if leaf := api.Commitment(v.Opening, v.Record); leaf != v.Leaf {
			t.Errorf("leaf = %x, want %s", leaf, v.Leaf)
		}
	}
}
