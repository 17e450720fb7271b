package main

import (
	"context"
	"fmt"
	"time"
)

const (
	keysPerRead  = 4
	rereadPeriod = 2 * time.Millisecond
)

// A cache is a client that keeps what it has read until the server invalidates it.
type cache interface {
	// increment sends INCR for each key, and returns the replies.
	increment(keys []string) ([]int64, error)
	// cached reads each key through the cache. A missing key counts as 0.
	cached(ctx context.Context, keys []string) ([]int64, error)
	hits() uint64
}

// caches checks that a write through one client always reaches the cache of another.
func caches[Client cache](s *scenario, clients []Client) {
	// Each set of keys has one writer, so no later write can hide a missed invalidation.
	keysOf := func(worker, reader int) []string {
		keys := make([]string, keysPerRead)
		for i := range keys {
			keys[i] = fmt.Sprintf("%s:%d:%d:%d", s.name, worker, reader, i)
		}
		return keys
	}
	update := func(worker, reader int) error {
		keys := keysOf(worker, reader)
		written, err := clients[(reader+1)%len(clients)].increment(keys)
		if err != nil {
			return err
		}
		return awaitValues(s, clients[reader], keys, written)
	}
	for worker := range workers {
		s.repeat(func(turn int) error { return update(worker, (worker+turn)%len(clients)) })
	}
	s.check = func() {
		for reader, client := range clients {
			s.eventually("a cache doesn't work in the end", func() error {
				if err := update(0, reader); err != nil {
					return err
				}
				// The update has filled the cache, so this read must come from there.
				before := client.hits()
				limited, cancel := context.WithTimeout(ctx, callTimeout)
				defer cancel()
				if _, err := client.cached(limited, keysOf(0, reader)); err != nil || client.hits() > before {
					return err
				}
				return fmt.Errorf("client %d has no hits", reader)
			})
		}
	}
}

func awaitValues(s *scenario, client cache, keys []string, written []int64) error {
	for end := time.Now().Add(patience); ; time.Sleep(rereadPeriod) {
		limited, cancel := context.WithTimeout(ctx, callTimeout)
		values, err := client.cached(limited, keys)
		cancel()
		if err != nil {
			return err
		}
		isFresh := true
		for i, value := range values {
			isFresh = isFresh && value >= written[i]
		}
		if isFresh || time.Now().After(end) {
			s.expect(isFresh, "the cache keeps %v instead of %v for %v", values, written, keys)
			return nil
		}
	}
}
