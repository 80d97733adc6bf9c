package client

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestPageMaySkipOnlyWhatTheRequestAllows(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name          string
		since         int64
		skipped, next uint64
		valid         bool
	}{
		{"skips to a time", 100, 5, 7, true},
		{"skips in a full read", 0, 5, 7, false},
		{"leaves out more than it counts", 100, 4, 7, false},
		{"count wraps around", 100, 1<<64 - 1, 1, false},
	} {
		req := api.AuditRequest{After: api.AuditCursor{Number: 2}, Since: tc.since}
		page := api.AuditPage{Skipped: tc.skipped, Next: api.AuditCursor{Number: tc.next}}
		if err := new(Client).checkAuditPage(&page, &req); (err == nil) != tc.valid {
			t.Errorf("%s: got the error %v, want valid = %t", tc.name, err, tc.valid)
		}
	}
}
