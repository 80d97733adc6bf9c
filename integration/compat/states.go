package main

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

const (
	ofStates = "states and their older copies"

	// The states of pinnedFolder, by their writer. Each has its newest blob in NAME.state, and the one before in NAME.old-state.
	programState = "by-program"
	agentState   = "by-agent"
	earlyState   = "early" // last written with the first key version, so its register has come through a recovery
)

// readState returns the data in a state's blob, as the program's next build on another machine reads it. It also says that an
// older blob is refused as stale, and then appends to the state if there is a text.
func (s *site) readState(name string, text ...string) (said object, _ error) {
	out, err := s.runLedger(nextBuild, append([]string{"state", name}, text...)...)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(out, &said)
	return said, err
}

// updateState appends a text to a state, as the program.
func (s *site) updateState(name, text string) error {
	if err := s.keepOldBlob(name); err != nil {
		return err
	}
	_, err := s.runLedger([]string{"CLAVIGER_MACHINE=laptop"}, "update", name, text)
	return err
}

// keepOldBlob copies a state's blob before an update, if there is one.
func (s *site) keepOldBlob(name string) error {
	if err := copyTree(s.path(name+".old-state"), s.path(name+".state")); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// stateCall is a request to one of the agent's routes for a state.
func stateCall(verb, name string, body []byte) sealCall {
	return sealCall{path: verb + "-state/" + ledgerProgram + "/" + name, body: body}
}

// appendWithAgent appends a text to a state through the agent, and stores the new blob.
func (s *site) appendWithAgent(name, text string) error {
	old, err := os.ReadFile(s.path(name + ".state"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	data, err := s.callSealAgent(stateCall("read", name, old))
	if err != nil {
		return err
	}
	prepare := stateCall("prepare", name, append(data, text...))
	prepare.path += fmt.Sprintf("?after=%x", sha256.Sum256(old))
	next, err := s.callSealAgent(prepare)
	if err != nil {
		return err
	}
	if err := os.WriteFile(s.path(name+".state"), next, 0o600); err != nil {
		return err
	}
	_, err = s.callSealAgent(stateCall("commit", name, next))
	return err
}

// readStateWithAgent is like readState, through the agent.
func (s *site) readStateWithAgent(name string, text ...string) (object, error) {
	newest, newestErr := os.ReadFile(s.path(name + ".state"))
	old, oldErr := os.ReadFile(s.path(name + ".old-state"))
	if err := errors.Join(newestErr, oldErr); err != nil {
		return nil, err
	}
	// The old blob goes first, so that only the cluster can know that there is a newer one.
	readOld := stateCall("read", name, old)
	readOld.code = "stale"
	if _, err := s.callSealAgent(readOld); err != nil {
		return nil, err
	}
	data, err := s.callSealAgent(stateCall("read", name, newest))
	if err != nil {
		return nil, err
	}
	if len(text) > 0 {
		err = s.appendWithAgent(name, text[0])
	}
	return object{"data": string(data)}, err
}

// updateStates appends to the states of pinnedFolder, with the policy's current key version.
func (s *site) updateStates(version string) error {
	text := "version " + version + ";"
	if version == "1" {
		if err := errors.Join(s.updateState(earlyState, "first;"), s.updateState(earlyState, "second;")); err != nil {
			return err
		}
	}
	return errors.Join(s.updateState(programState, text), s.keepOldBlob(agentState), s.appendWithAgent(agentState, text))
}

// rememberStates has the program and the agent read each state. A later build must also continue each, with the other writer.
func (s *site) rememberStates(want *clusterCase) error {
	for _, name := range []string{earlyState, programState, agentState} {
		err := errors.Join(
			s.remember(want, ofStates, []string{"data"}, "state", name),
			s.remember(want, ofStates, []string{"data"}, "agent-state", name),
		)
		if err != nil {
			return err
		}
		writer, reader := "agent-state", "state"
		if name == agentState {
			writer, reader = reader, writer
		}
		const text = "later;"
		data := want.Readings[len(want.Readings)-1].Want["data"]
		want.Readings = append(want.Readings,
			reading{Of: ofStates, Args: []string{writer, name, text}},
			reading{Of: ofStates, Args: []string{reader, name}, Want: object{"data": fmt.Sprint(data, text)}},
		)
	}
	return nil
}

// guestState is the state of the guest in operatorFolder. The snapshot has the register of its older blob.
const guestState = "by-guest"

// appendAsGuest updates guestState once for each text.
func (s *site) appendAsGuest(g guest, texts ...string) error {
	defer s.useGuestAgent(g)()
	for _, text := range texts {
		if err := s.appendWithAgent(guestState, text); err != nil {
			return err
		}
	}
	return nil
}

// presentGuestState reads the newest blob, whose receipt brings the restored register up to date. The recording has rotated the
// keys after that blob, and the restore has lost its commit. Releases after 0.14.0 cannot tell it from a forgery, so the approvers accept it.
func (s *site) presentGuestState(g guest) error {
	defer s.useGuestAgent(g)()
	blob, err := os.ReadFile(s.path(guestState + ".state"))
	if err != nil {
		return err
	}
	_, err = s.callSealAgent(stateCall("read", guestState, blob))
	if err == nil || !mayBeForged(err) {
		return err
	}
	accept := []string{
		"policy", "registers", shop, "--name", ledgerProgram + "/state/" + guestState, "--accept", fmt.Sprintf("%x", sha256.Sum256(blob)),
	}
	if err := s.claviger(nil, signed(accept, "alice", "bob")...); err != nil {
		return err
	}
	_, err = s.callSealAgent(stateCall("read", guestState, blob))
	return err
}

// mayBeForged reports whether the agent has refused a blob for its key version, or because the newest version is in doubt.
func mayBeForged(err error) bool {
	return strings.Contains(err.Error(), "the cluster has no commit of this blob") || strings.Contains(err.Error(), "awaits its repair")
}

// readGuestState is like readStateWithAgent for guestState.
func (s *site) readGuestState(g guest) (object, error) {
	defer s.useGuestAgent(g)()
	return s.readStateWithAgent(guestState)
}

// useGuestAgent gives the agent of callSealAgent a guest's identity, until the caller calls the result.
func (s *site) useGuestAgent(g guest) (end func()) {
	s.agentGuest = g
	return func() {
		s.agentGuest = nil
		if s.procs[sealAgent] != nil {
			s.end(true, sealAgent)
		}
	}
}
