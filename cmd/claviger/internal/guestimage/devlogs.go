package guestimage

import (
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/guestlogs"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/kds/govern"
)

// addDevLogReader lets the development cluster's approver read the logs. Call it after the images have been pulled, which replaces
// the manifest.
func (u *upFlags) addDevLogReader() error {
	if u.project == nil {
		return nil
	}
	app := u.application()
	if err := app.CheckLogPortIsFree(); err != nil {
		u.warn(err.Error())
		return nil
	}
	file := u.approver + ".pub"
	text, err := u.s.ReadText(file, maxSettingsSize)
	if err != nil {
		return err
	}
	key, err := govern.ParseKey(string(text))
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	app.LogReaders = append(app.LogReaders, key.String())
	return nil
}

// forwardLogPort adds a forward to the log server unless --port has named one, and records it. It takes any free port, so that
// several guests can run at once.
func (u *upFlags) forwardLogPort(forwards []forward) ([]forward, error) {
	if len(u.application().LogReaders) == 0 {
		return forwards, nil
	}
	i := slices.IndexFunc(forwards, func(f forward) bool { return f.guest == container.LogPort && f.protocol == "tcp" })
	if i >= 0 {
		return forwards, u.recordDevGuest(forwards[i].host)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer listener.Close()
	port := listener.Addr().(*net.TCPAddr).AddrPort().Port()
	return append(forwards, forward{port, container.LogPort, "tcp"}), u.recordDevGuest(port)
}

func (u *upFlags) recordDevGuest(port uint16) error {
	world, err := filepath.Abs(u.world)
	if err != nil {
		return err
	}
	key, err := filepath.Abs(u.approver)
	if err != nil {
		return err
	}
	record, err := json.Marshal(guestlogs.DevGuest{Port: port, Policy: devpolicy.Name(u.name), World: world, Key: key})
	if err != nil {
		return err
	}
	u.s.Notice("To see the services from another terminal, run 'claviger guest ps' or 'claviger guest logs' in the guest's folder.")
	return files.ReplaceBelow(u.out, filepath.Join(u.dir, guestlogs.DevGuestFile), record)
}
