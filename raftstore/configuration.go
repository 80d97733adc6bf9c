package raftstore

import "github.com/hashicorp/raft"

// ParseConfiguration parses the voters and nonvoters of a configuration, as it is encoded in the log and in snapshots.
// It is for recovery; a running store has Members.
func ParseConfiguration(raw []byte) ([]Member, error) {
	c, err := decodeConfiguration(raw)
	if err != nil {
		return nil, err
	}
	var list []Member
	for _, s := range c.Servers {
		id, addr, err := parseRaftAddress(s.Address)
		if err != nil {
			return nil, err
		}
		list = append(list, Member{ID: id, Address: addr, Voter: s.Suffrage == raft.Voter})
	}
	return list, nil
}
