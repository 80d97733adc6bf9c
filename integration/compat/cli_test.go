package main

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

// runFakeProgram returns the output of a program whose help hides the command 'rare'.
func runFakeProgram(words ...string) (string, error) {
	const rootHelp = "Usage:\n  tool [command]\n\nAvailable Commands:\n\n Usual:\n  show   Show it\n"
	const showHelp = "Usage:\n  tool show [DIR] NAME [flags]\n\nFlags:\n      --new uint   a number\n\nSimulator Flags:\n      --sim file   a world\n"
	switch strings.Join(words, " ") {
	case "tool --help", "tool gone --help", "tool sho --help":
		return rootHelp, nil
	case "tool show --help":
		return showHelp, nil
	case "tool rare --help":
		return "Usage:\n  tool rare [flags]\n\nFlags:\n  -a, --all   everything\n", nil
	}
	return "", errors.New("unknown flag or program")
}

// A released command that the help hides must still be listed. One that was removed, or takes other arguments now, must not.
func TestRareCommandsAreFoundAndRemovedOnesAreNot(t *testing.T) {
	hidden := []string{"tool rare takes 0", "tool rare --all", "tool rare -a"}
	shown := []string{"tool show takes 1", "tool show takes 2", "tool show --new VALUE", "tool show --sim VALUE"}
	removed := []string{
		"tool gone takes 0", "tool gone --all", "tool sho takes 1", "other takes 0",
		"tool show --gone", "tool show --gone VALUE", "tool rare --gone",
		"tool show --new", "tool show takes 0", "tool show takes 3",
	}
	want := slices.Sorted(slices.Values(slices.Concat(hidden, shown)))

	// The second round begins with the result of the first, as the check does after a release has been recorded.
	released := slices.Concat(hidden, removed)
	for range 2 {
		got, err := listCommands(runFakeProgram, []string{"tool"}, released)
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("listed commands = %q (error: %v)\nwant %q", got, err, want)
		}
		released = got
	}
}
