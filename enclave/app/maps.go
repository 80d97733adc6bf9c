package app

import (
	"context"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
)

// Map returns the app's encrypted map with this name, and creates the map if needed. The empty name means the app's own map, which also
// stores the letters (the clients' messages). See Tx. The map stays open until the app ends. If several instances share the maps, a
// function in Map.Update runs again when another instance has committed first.
//
// Opening a map asks the cluster. So if Config.Start asks for more than two named maps, each further call also opens up to 15 other
// existing maps of the app, at the same time. To create many maps quickly, call Map from several goroutines.
func (a *App) Map(ctx context.Context, name string) (*persist.Map, error) {
	return a.maps.getIndexedMap(ctx, name)
}

// Files returns the app's encrypted file system with this name, and creates it if needed. The files are stored in the map with the same name,
// under keys that begin with files/.
//
// A handler of letters changes files with [files.FS.In], and databases with Update of package enclave/files/sqlite. These changes are
// committed together with the letter, or not at all.
//
//	func order(ctx context.Context, tx *app.Tx, l *app.Letter) error {
//		disk, err := disk.In(tx) // disk was returned by Files in Config.Start
//		if err != nil {
//			return err
//		}
//		return disk.WriteFile("orders/"+l.ID.String(), l.Body, 0o600)
//	}
//
// Other changes by a handler are not part of the letter's transaction, because they look the same as changes by other goroutines. These
// changes are synced before the letter is committed, and they remain if the letter fails. The sender then learns that the letter may have had
// an effect. A handler must not make such changes in the file system with the empty name, because the letter's transaction locks that map.
//
// A letter needs one commit if it changes the file system with the empty name. With any other file system, it needs two commits.
//
// Only one instance of the app can use files. With CLAVIGER_STORE, Files returns an error.
func (a *App) Files(ctx context.Context, name string) (*files.FS, error) {
	return a.maps.getFileSystem(ctx, name)
}
