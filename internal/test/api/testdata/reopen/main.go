// Reopen restores Juliet's account from the snapshot on its standard input, and
// writes a new snapshot with the same host to its standard output.
// TestPromisedCommitOpensLargeTags builds it with the library of an old commit.
package main

import (
	"io"
	"log"
	"os"

	"github.com/xmpp-push/push/internal/core/snapshot"
	"github.com/xmpp-push/push/internal/inside"
)

func main() {
	data, err := io.ReadAll(os.Stdin)
	if err != nil {
		log.Fatal(err)
	}
	account, err := inside.RestoreAccount("juliet@example.com", nil, data)
	if err != nil {
		log.Fatal(err)
	}
	again, err := account.MarshalBinary()
	if err != nil {
		log.Fatal(err)
	}
	if _, err := os.Stdout.Write(snapshot.AppendHost(again, snapshot.Host(data))); err != nil {
		log.Fatal(err)
	}
}
