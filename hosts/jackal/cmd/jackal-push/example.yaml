# An example configuration for one domain:
#
#   go run ./hosts/jackal/cmd/jackal-push -config hosts/jackal/cmd/jackal-push/example.yaml
#   go run github.com/ortuman/jackal/cmd/jackalctl user add juliet
#
# The last section is for push. All others are for jackal, and are described in its
# config/example.config.yaml.

hosts:
  # For localhost, jackal creates a certificate in the folder .cert. Other domains need
  # tls: {cert_file: …, privkey_file: …}
  - domain: localhost

storage:
  type: boltdb
  boltdb:
    path: jackal.db

logger:
  level: info   # debug also shows each decision of push, with its account

admin:
  bind_addr: 127.0.0.1

shapers:
  - name: normal
    max_sessions: 10    # includes hibernated sessions, which push can keep for days
    rate:
      limit: 65536
      burst: 32768

c2s:
  listeners:
    - bind_addr: 127.0.0.1  # jackal has security holes; see the README
      port: 5222
      # After this time without data from the client, jackal ends the session and does
      # not hibernate it. If TCP notices a lost connection first, jackal hibernates the
      # session. That takes some minutes.
      keep_alive_timeout: 24h
      sasl:               # with jackal's default, only scram_sha_1 works
        mechanisms: [scram_sha_512, scram_sha_256, scram_sha_1]

s2s:
  listeners:
    - bind_addr: 127.0.0.1
      port: 5269
  out:
    dialback_secret: change-me

components:
  # jackal v0.64.0 accepts any component, with an empty secret. Do not make this port
  # reachable from other machines.
  listeners:
    - bind_addr: 127.0.0.1
      port: 5275
      connecttimeout: 10s
      keepalivetimeout: 24h
      requesttimeout: 15s
      maxstanzasize: 131072

modules:
  stream:
    # If a client does not answer jackal's own request in time, jackal ends its session.
    # So let jackal send few requests. Push sends its own.
    request_ack_interval: 12h
    wait_for_ack_timeout: 5m
    max_queue_size: 1000  # a session with more unacknowledged stanzas is ended

push:
  registrations: push.db   # an SQLite file
  # trace: recordings       # a folder for recordings, which pushreplay can read
  # ack_request: 10s        # after this time without an acknowledgement, push requests one
  # ack_delay: 30s          # after this time without an answer, push wakes the device
  # hibernate_time: 3m      # how long a session can be resumed
  # max_resume: 72h         # the same, until push has woken its device
  # include_sender: false   # send push services the sender of the last message
  # include_body: false     # send push services its text
