//go:build linux

package launcher

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/internal/durable"
)

const maxAccountFile = 4 << 20

// account is a line of /etc/passwd or /etc/group.
type account struct {
	name    string
	id      uint32
	group   uint32   // of a user
	home    string   // of a user
	members []string // of a group
}

// resolveUser looks up USER[:GROUP] and additional groups in an image by Docker's rules, and also returns the home directory.
func resolveUser(rootDir, text string, addedGroups ...string) (ociUser, string, error) {
	users, usersErr := readAccounts(rootDir, "/etc/passwd")
	groups, groupsErr := readAccounts(rootDir, "/etc/group")
	if err := errors.Join(usersErr, groupsErr); err != nil {
		return ociUser{}, "", err
	}
	userName, groupName, _ := strings.Cut(text, ":")
	user, found := findAccount(users, cmp.Or(userName, "0"))
	if !found {
		return ociUser{}, "", fmt.Errorf("the image has no user %q: use a name from its /etc/passwd, or a number", userName)
	}
	primary, found := findAccount(groups, cmp.Or(groupName, fmt.Sprint(user.group)))
	if !found {
		return ociUser{}, "", fmt.Errorf("the image has no group %q: use a name from its /etc/group, or a number", groupName)
	}

	resolved := ociUser{UID: user.id, GID: primary.id, AdditionalGIDs: []uint32{primary.id}}
	for _, group := range groups {
		isMember := user.name != "" && slices.Contains(group.members, user.name)
		if groupName == "" && isMember && group.id != primary.id {
			resolved.AdditionalGIDs = append(resolved.AdditionalGIDs, group.id)
		}
	}
	for _, name := range addedGroups {
		group, found := findAccount(groups, name)
		if !found {
			return ociUser{}, "", fmt.Errorf("group_add: the image has no group %q: use a name from its /etc/group, or a number", name)
		}
		resolved.AdditionalGIDs = append(resolved.AdditionalGIDs, group.id)
	}
	return resolved, cmp.Or(user.home, "/"), nil
}

// findAccount looks up a name or a number. A number needs no entry.
func findAccount(accounts []account, text string) (account, bool) {
	id, isNumber := parseID(text)
	for _, a := range accounts {
		if (isNumber && a.id == id) || (!isNumber && a.name == text) {
			return a, true
		}
	}
	return account{id: id}, isNumber
}

func parseID(text string) (uint32, bool) {
	id, err := strconv.ParseUint(text, 10, 31)
	return uint32(id), err == nil
}

func readAccounts(rootDir, name string) ([]account, error) {
	file, err := resolveIn(rootDir, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	content, err := durable.Read(file, maxAccountFile)
	if err != nil {
		return nil, err
	}
	var accounts []account
	for line := range strings.Lines(string(content)) {
		var fields [7]string
		copy(fields[:], strings.Split(strings.TrimSpace(line), ":"))
		id, valid := parseID(fields[2])
		if !valid {
			continue
		}
		group, _ := parseID(fields[3])
		accounts = append(accounts, account{name: fields[0], id: id, group: group, home: fields[5], members: strings.Split(fields[3], ",")})
	}
	return accounts, nil
}
