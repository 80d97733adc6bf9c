package site

import (
	"cmp"
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// firstOwnersSpeak is the revision of release 0.8.0. Its hosts own projects, and do not tell each other their revision.
const firstOwnersSpeak = 10

// Session implements Site. With a session of the project's owner, the owner need not ask another host before each call.
func (s *Shared) Session(ctx context.Context, project *wire.ProjectID) (wire.Session, uint64) {
	for ctx.Err() == nil {
		var giver *member
		if project != nil {
			giver = s.owner(ctx, *project)
		}
		if giver == nil && errors.Is(s.Ready(), ErrLeaving) {
			giver = s.members.first(nil, false, answeringMember)
		}
		if giver == nil {
			break
		}
		if got, now := s.members.probe(ctx, giver); now == answers {
			return got.Session, min(wire.Speaks, cmp.Or(got.Speaks, firstOwnersSpeak))
		}
	}
	return s.sessions.Current(), wire.Speaks
}

// Take implements Site. Only the process that has given a session knows its invocations, so other hosts ask that one.
//
// Released clients send some requests again when they are refused for their session. The first copy must then never run, also if the giver is
// alive and only out of reach. So a host that refuses a final request ends its session in the hosts' store, and the giver looks there first.
func (s *Shared) Take(ctx context.Context, session wire.Session, invocation wire.Invocation, final bool) (*wire.CallError, bool) {
	name, ours, err := s.sessions.giver(ctx, session)
	if err != nil && final {
		return wire.Refuse(wire.CodeStorage, "the session may belong to another function host, and the cluster is unreachable; it is unknown whether the request ran"), false
	}
	if !ours || name.process == s.sessions.self {
		return s.takeHere(ctx, session, invocation, final), ours
	}
	giver, err := s.find(ctx, name.process)
	if err == nil && giver == nil { // it is gone, and its sessions with it
		return wire.StaleSession(), true
	}
	if err == nil && !s.members.silent(giver) {
		got, err := giver.questions.Call(ctx, question{Do: askUse, Session: session, Invocation: invocation, Final: final})
		if err == nil {
			return got[0].refusal(), true
		}
		if ctx.Err() == nil {
			s.members.note(giver, isSilent, err)
		}
	}
	if final && endSessions(ctx, s.Store, name) != nil { // the giver may have taken the request, or may take it later
		return wire.Refuse(wire.CodeStorage, "another function host and the database are both unreachable; it is unknown whether the request ran"), true
	}
	return wire.StaleSession(), true
}

// takeHere is Take for a session of this process.
func (s *Shared) takeHere(ctx context.Context, session wire.Session, invocation wire.Invocation, final bool) *wire.CallError {
	if refused := s.sessions.Use(session, invocation); refused != nil || !final {
		return refused
	}
	name, newest := readSession(s.sessions.keys.Newest(), session)
	if !newest { // a host that has seen a retirement cannot tell whose the session is, and refuses it without ending it
		return wire.StaleSession()
	}
	var mine memberRecord
	listed, err := records.Read(ctx, s.Store, func(tx *persist.Tx) (listed bool, err error) {
		mine, listed, err = records.Get[memberRecord](tx, memberKey(s.sessions.self))
		return listed, err
	})
	if err != nil || !listed { // a process that was forgotten joins again with its next pulse
		return wire.Refuse(wire.CodeBusy, "this function host cannot reach the other hosts; try again")
	}
	if name.number > mine.Ended {
		return nil
	}
	s.sessions.renew(mine.Ended)
	return wire.StaleSession()
}

// endSessions ends the sessions of a process up to one.
func endSessions(ctx context.Context, hosts *persist.Map, last sessionName) error {
	return hosts.Update(ctx, func(tx *persist.Tx) error {
		r, there, err := records.Get[memberRecord](tx, memberKey(last.process))
		if err != nil || !there || r.Ended >= last.number {
			return err
		}
		r.Ended = last.number
		return records.Put(tx, memberKey(last.process), r)
	})
}
