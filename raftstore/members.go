package raftstore

import (
	"context"
	"log/slog"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// Member is a server of the configuration.
type Member struct {
	ID      ServerID
	Address string // as given when it was added
	Voter   bool
}

// members holds the committed configuration, and every server that has been in one. An identity lasts for one boot, so
// a removed server is rejected forever. An unknown server is not rejected here: a lagging member must accept a leader
// that was added after its last entry, and the caller has already verified that leader's membership statement.
type members struct {
	mu        sync.Mutex
	index     uint64
	current   []Member
	seen      map[ServerID]bool // every server that was ever a member; true while it is one, and false once it is removed
	changed   chan struct{}     // closed and replaced at every update
	onRemoved func(ServerID)    // drops the connections of a removed server
	log       *slog.Logger      // nil disables logging
	self      ServerID          // used only for logging
}

func newMembers(onRemoved func(ServerID)) *members {
	return &members{seen: map[ServerID]bool{}, changed: make(chan struct{}), onRemoved: onRemoved}
}

// applyConfiguration records a committed configuration, drops the connections of removed servers, and logs the change.
func (m *members) applyConfiguration(index uint64, c raft.Configuration) {
	list, removed := m.replaceIfNewer(index, c)
	for _, id := range removed {
		m.onRemoved(id)
	}
	if m.log == nil || list == nil { // list is nil if the configuration was ignored
		return
	}
	m.mu.Lock()
	_, joined := m.seen[m.self]
	m.mu.Unlock()
	level := slog.LevelInfo
	message := "the configuration has changed"
	if !joined { // a new server replays the changes from before it joined
		level = slog.LevelDebug
		message = "replayed: " + message
	}
	m.log.Log(context.Background(), level, message, "index", index, "members", describeMembers(list), "gone", describeIDs(removed))
}

// describeMembers formats members for the log, with the prefix "v:" for a voter and "n:" for a nonvoter.
func describeMembers(list []Member) []string {
	var out []string
	for _, m := range list {
		kind := "n:"
		if m.Voter {
			kind = "v:"
		}
		out = append(out, kind+m.ID.short())
	}
	return out
}

func describeIDs(list []ServerID) []string {
	var out []string
	for _, id := range list {
		out = append(out, id.short())
	}
	return out
}

// replaceIfNewer installs a configuration, and returns its members and the servers that it removes. If the configuration is not
// newer than the current one, it changes nothing and returns nil. That happens when a snapshot finishes after its configuration
// has been superseded.
func (m *members) replaceIfNewer(index uint64, c raft.Configuration) (list []Member, removed []ServerID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if index <= m.index {
		return nil, nil
	}
	m.index = index
	m.current = nil
	present := map[ServerID]bool{}
	for _, s := range c.Servers {
		id, addr, err := parseRaftAddress(s.Address)
		if err != nil || id.raftID() != s.ID {
			continue // cannot happen: configurations are checked before they enter the log
		}
		present[id] = true
		m.current = append(m.current, Member{ID: id, Address: addr, Voter: s.Suffrage == raft.Voter})
	}
	for id, isMember := range m.seen {
		if isMember && !present[id] {
			removed = append(removed, id)
			m.seen[id] = false
		}
	}
	for id := range present {
		m.seen[id] = true
	}
	close(m.changed)
	m.changed = make(chan struct{})
	return slices.Clone(m.current), removed
}

func (m *members) wasRemoved(id ServerID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	isMember, seen := m.seen[id]
	return seen && !isMember
}

// list returns the members, the index of their configuration, and a channel that is closed at the next change.
func (m *members) list() ([]Member, uint64, <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append([]Member(nil), m.current...), m.index, m.changed
}
