package main

func Example() {
	main()
	// Output:
	// Juliet's phone logs in, and enables push.
	// Romeo writes, and the phone acknowledges his message.
	// The phone loses its connection, and Romeo writes again.
	// ring through push.example.net
	// The server stops.
	// It has stored archive-2 offline.
}
