package clusterstatus

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// FirmwareRisk describes which keys and policies a provider's firmware update would affect, judging by the keys that the
// members have released to workloads.
type FirmwareRisk struct {
	// Each count is the highest that any single member reports. After ListFirmware, the counts cover all members together.
	api.FirmwareReport
	Uncounted []string          `json:"uncounted,omitempty"` // slots of members that do not answer, or run an older build
	Uses      []api.FirmwareUse `json:"uses,omitempty"`      // set by ListFirmware, which needs an operator's key
	Unlisted  string            `json:"unlisted,omitempty"`  // why Uses is incomplete

	Lost    []string `json:"lost,omitempty"`    // descriptions of the keys in Uses, which an update would destroy
	Waiting []string `json:"waiting,omitempty"` // names of the policies in Uses, whose VMs would wait for the approvers
}

// firmwareRiskOf merges the members' reports. In the result, Since is the latest time at which a member began to count.
func firmwareRiskOf(health []MemberHealth) (r FirmwareRisk) {
	for _, h := range health {
		f := h.firmware
		if f.Since.IsZero() {
			r.Uncounted = append(r.Uncounted, h.Slot)
			continue
		}
		if f.Since.After(r.Since) {
			r.Since = f.Since
		}
		r.Keys = max(r.Keys, f.Keys)
		r.Policies = max(r.Policies, f.Policies)
		r.NodePolicy = r.NodePolicy || f.NodePolicy
		r.Incomplete = r.Incomplete || f.Incomplete
	}
	return r
}

// ListFirmware asks every member which keys and policies depend on a firmware, and adds them to c.FirmwareRisk. The request
// is signed with an operator's key, and is sent only to members that satisfy the node policy.
func (c *View) ListFirmware(ctx context.Context, cluster *connect.Flags, operator ed25519.PrivateKey) {
	r := &c.FirmwareRisk
	all := map[api.ID]api.FirmwareUse{} // the most recent use of each key or policy
	err := cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		req, err := api.NewFirmwareRequest(operator, v.Now.ClusterID, v.Now.Epoch, v.Target.Now())
		if err != nil {
			return err
		}
		var failed error
		for _, m := range c.Members {
			if slices.Contains(r.Uncounted, m.Slot) {
				continue
			}
			uses, err := firmwareUsesOf(ctx, v, m, req)
			if err != nil {
				failed = fmt.Errorf("node %s: %w", m.Slot, err)
			}
			for _, u := range uses {
				if !all[u.ID].Last.After(u.Last) {
					all[u.ID] = u
				}
			}
		}
		return failed
	})
	if err != nil {
		r.Unlisted = cli.Plain(err.Error())
	}
	r.setUses(slices.Collect(maps.Values(all)))
}

func firmwareUsesOf(ctx context.Context, v *connect.View, m api.Member, req api.FirmwareRequest) ([]api.FirmwareUse, error) {
	c, err := v.Ask(v.Client.NodePolicy(), m.APIAddr)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	uses, err := c.Firmware(ctx, req)
	if err != nil {
		return uses, err
	}
	if c.Server() != m.ServerID {
		return uses, fmt.Errorf("another node answers at %s", m.APIAddr)
	}
	return uses, nil
}

// setUses sorts and stores uses, and derives Lost, Waiting and the counts from them.
func (r *FirmwareRisk) setUses(uses []api.FirmwareUse) {
	slices.SortFunc(uses, func(a, b api.FirmwareUse) int {
		return cmp.Or(strings.Compare(a.Policy, b.Policy), strings.Compare(a.Key, b.Key), slices.Compare(a.ID[:], b.ID[:]))
	})
	r.Uses = uses
	for _, u := range uses {
		if u.Policy != "" {
			r.Waiting = append(r.Waiting, u.Policy)
		} else {
			r.Lost = append(r.Lost, fmt.Sprintf("%s (%s), last on %s, of %s", u.Key, u.Purpose, u.Last.Format(time.DateOnly), BuildText(u.Build)))
		}
	}
	r.Keys = max(r.Keys, len(r.Lost))
	r.Policies = max(r.Policies, len(r.Waiting))
}

func (r *FirmwareRisk) write(table cli.Rows) {
	if r.Since.IsZero() {
		table.Add("firmware", "unknown: no reachable node tracks which keys depend on firmware")
		return
	}
	since := r.Since.UTC().Format(time.RFC3339)
	if r.Keys == 0 {
		table.Add("firmware", "an update affects none of the keys released since %s", since)
	} else {
		table.Add("firmware", "AN UPDATE CAN DESTROY KEYS: at least %d were released in the last 30 days under constraints that pin "+
			"a VM's firmware. Migrate their data to a policy now", r.Keys)
		table.Add("", "a key that was handed over, or protects no data, needs no action, and leaves this count 30 days after its last release")
	}
	for _, line := range r.Lost {
		table.Add("", "  %s", line)
	}
	if r.Policies > 0 {
		table.Add("", "policies whose VMs would wait for approvers, and lose nothing: at least %d", r.Policies)
	}
	for _, name := range r.Waiting {
		table.Add("", "  %s", name)
	}
	if r.NodePolicy {
		table.Add("", "nodes would wait for the operators, because the node policy pins the firmware measurement")
	}
	if r.Incomplete {
		table.Add("", "SOME KEYS OR POLICIES ARE NOT COUNTED, because a node reached its tracking limit")
	}
	if len(r.Uncounted) > 0 {
		table.Add("", "key releases by %s are not counted: no answer, or an older build", strings.Join(r.Uncounted, ", "))
	}
	if r.Unlisted != "" {
		table.Add("", "NAMES ARE MISSING: %s", r.Unlisted)
	} else if r.Uses == nil && r.Keys+r.Policies > 0 { // something is counted, but no names are listed
		table.Add("", "--key with an operator's key shows their names")
	}
}
