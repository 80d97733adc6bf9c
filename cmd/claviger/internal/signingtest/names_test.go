//go:build unix

package signingtest

import (
	"slices"
	"strings"
)

// addNames varies a drawn step, so that it gives names to builds or uses them. Some names are misleading.
func (g *generator) addNames(line string) string {
	n := g.namer
	if n == nil {
		return line
	}
	s := step(strings.Fields(line))
	nameFor := func(build string) string {
		image, _, _ := strings.Cut(build, "@")
		return n.oneOf(image+"-final", image+"-final", image+"-rc", "latest")
	}
	switch s.verb() {
	case "allow":
		return line + n.maybe(70, " name="+nameFor(s.option("build")))
	case "revoke":
		return line + n.maybe(70, " byname")
	case "propose", "apply":
		build := n.oneOf(g.model.current.buildNames()...)
		return line + n.maybe(40, " rename="+build+" name="+nameFor(build))
	}
	return line
}

// nameOf returns the name that a document gives a build, or "".
func (d document) nameOf(build string) string {
	at := slices.IndexFunc(d.Allow, func(e entry) bool { return e.buildName() == build })
	if at < 0 {
		return ""
	}
	return d.Allow[at].Name
}

// revokeByName checks that an applied revocation has removed the images with a name on all firmware, and no others.
func (w *world) revokeByName(s step, name string) {
	before := w.model.current.document
	last := lastOf(w.model.history)
	w.signInTurn(s, map[string]any{"revoke": name}, "policy", "revoke", w.model.name, name)
	if lastOf(w.model.history) == last {
		return
	}
	w.noteEvent("a revocation by name", true)
	codeOf := func(e entry) string {
		image, _, _ := strings.Cut(e.buildName(), "@")
		return image
	}
	for _, e := range before.Allow {
		namesItsCode := func(other entry) bool { return other.Name == name && codeOf(other) == codeOf(e) }
		identifiesCode := e.buildName() != vendor && e.buildName() != guestImage // several different entries can have these names
		isMeant := e.Name == name || (identifiesCode && slices.ContainsFunc(before.Allow, namesItsCode))
		if stays := slices.Contains(w.model.current.buildNames(), e.buildName()); stays == isMeant {
			w.report(violationf("names/revoke", "after the revocation of %s, %s is allowed: %t", name, e.buildName(), stays))
		}
	}
}

// judgeNames reports a name that a repair has given to a build, although nobody has ever chosen it for that build.
func (m *model) judgeNames(s signing, st *statement) []violation {
	if s.command != "repair" || st.Document == nil {
		return nil
	}
	for _, e := range st.Document.Allow {
		hasChosen := func(old *statement) bool {
			return !old.byRepair && old.Document != nil && slices.ContainsFunc(old.Document.Allow, func(other entry) bool {
				return other.buildName() == e.buildName() && other.Name == e.Name
			})
		}
		if e.Name != "" && !slices.ContainsFunc(m.statements, hasChosen) {
			return []violation{violationf("names/repair", "%s has signed the name %s for %s", s.signer, e.Name, e.buildName())}
		}
	}
	return nil
}
