package examples

import (
	"slices"
	"testing"
)

type round struct{ Round string }
type person struct{ Secret, Badge string }

type roundStatus struct {
	People []struct {
		Name, Badge string
		Ready       bool
	}
}

func TestSalaries(t *testing.T) {
	t.Parallel()
	p := deployExample(t, "salaries")
	r := mustCall[round](p, "open", "gross, EUR a year", 4).Round
	ada, bob, eve := mustCall[person](p, "join", r, "Ada"), mustCall[person](p, "join", r, "Bob"), mustCall[person](p, "join", r, "Eve")

	// Salaries are accepted only once all participants are known.
	p.wantException("1 places are free", "submit", r, ada.Secret, 50_000)
	p.wantException("under this name", "join", r, "Bob")
	dan := mustCall[person](p, "join", r, "Dan")
	p.wantException("the round is full", "join", r, "Eve's friend")
	people := mustCall[roundStatus](p, "look", r).People
	if !slices.ContainsFunc(people, func(s struct {
		Name, Badge string
		Ready       bool
	}) bool {
		return s.Name == "Bob" && s.Badge == bob.Badge && !s.Ready
	}) {
		t.Errorf("want Bob with the badge %s and without a salary, but look returned %+v", bob.Badge, people)
	}

	p.wantResult(`{"waiting":3}`, "submit", r, ada.Secret, 50_000)
	p.wantResult(`{"waiting":2}`, "submit", r, bob.Secret, 60_000)
	p.wantResult(`{"waiting":1}`, "submit", r, eve.Secret, 50_000)

	// A participant cannot compare early, try several salaries, or use another's public badge as a secret.
	p.wantException("1 salaries are missing", "compare", r, eve.Secret)
	p.wantException("given once", "submit", r, eve.Secret, 55_000)
	p.wantException("join the round first", "compare", r, bob.Badge)
	p.wantException("join the round first", "submit", r, dan.Badge, 1)
	p.wantException("whole number", "submit", r, dan.Secret, "1")

	p.wantResult(`{"waiting":0}`, "submit", r, dan.Secret, 70_000)
	p.wantException("given once", "submit", r, dan.Secret, 0)
	p.wantResult(`{"of":4,"less":0,"equal":1,"more":2}`, "compare", r, ada.Secret)
	p.wantResult(`{"of":4,"less":2,"equal":0,"more":1}`, "compare", r, bob.Secret)
	p.wantResult(`{"of":4,"less":3,"equal":0,"more":0}`, "compare", r, dan.Secret)
}

func TestSalariesRefusesBadRounds(t *testing.T) {
	t.Parallel()
	p := deployExample(t, "salaries")
	one, other := mustCall[round](p, "open", "a", 3).Round, mustCall[round](p, "open", "a", 3).Round
	ada := mustCall[person](p, "join", one, "Ada")
	p.wantException("join the round first", "submit", other, ada.Secret, 1)
	p.wantException("no such round", "look", "x")
	p.wantException("3 to 500 people", "open", "a", 2) // with two people, each would learn the other's rank
	p.wantException("say what is compared", "open", "", 3)
}
