package chats

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// draft and correction return the bot's corrections of a message.
func draft(message uint32) Correction {
	return Correction{Sender: bot, Message: message, IsDraft: true}
}

func correction(message, id uint32) Correction {
	return Correction{Sender: bot, Message: message, ID: id}
}

// never says that no draft follows in the event.
func never() bool { return false }

// TestAnswerFollowsDrafts tells one story to a Memory and to a Rehearsal.
func TestAnswerFollowsDrafts(t *testing.T) {
	var m Memory
	var r Rehearsal
	for _, step := range []struct {
		name                          string
		c                             Correction
		draftFollows, isFinal, awaits bool
	}{
		{name: "correction without drafts", c: correction(1, 3)},
		{name: "draft", c: draft(1), awaits: true},
		{name: "other message", c: correction(9, 3), awaits: true},
		{name: "old correction in a queue", c: correction(1, 3), draftFollows: true, awaits: true},
		{name: "answer", c: correction(1, 5), isFinal: true},
		{name: "its copy", c: correction(1, 5), isFinal: true},
		{name: "later correction", c: correction(1, 7)},
		{name: "new draft", c: draft(1), awaits: true},
		{name: "new answer", c: correction(1, 9), isFinal: true},
	} {
		follows := func() bool { return step.draftFollows }
		assert.Equal(t, step.isFinal, r.NoteCorrection(step.c, follows), step.name)
		assert.Equal(t, step.isFinal, m.NoteCorrection(step.c, follows, noon), step.name)
		assert.Equal(t, step.awaits, m.AwaitsFinal(), step.name)
	}
}

func TestLatestDraftCountsForPrune(t *testing.T) {
	var m Memory
	m.NoteCorrection(draft(1), never, noon)
	m.NoteCorrection(draft(3), never, noon)
	m.NoteCorrection(draft(1), never, at(30))
	m.Prune(at(61), time.Minute)
	assert.True(t, m.HasDraftsOf(1))
	assert.False(t, m.HasDraftsOf(3))
}

func TestBusyBotDisplacesItsOwnDrafts(t *testing.T) {
	var m Memory
	m.NoteCorrection(Correction{Sender: romeo, Message: 1, IsDraft: true}, never, noon)
	for i := range maxDrafted {
		m.NoteCorrection(draft(nth(i)), never, noon)
	}
	assert.True(t, m.HasDraftsOf(1))
	assert.False(t, m.HasDraftsOf(nth(0)))
	assert.True(t, m.HasDraftsOf(nth(1)))

	m.NoteCorrection(Correction{Sender: nurse, Message: 3, IsDraft: true}, never, noon)
	assert.False(t, m.HasDraftsOf(1), "a new sender displaces the oldest")
}

func TestRehearsalChangesAndAllocatesNothing(t *testing.T) {
	m := fullMemory(1)
	var isFirstAnswer, isLastAnswer bool
	allocations := testing.AllocsPerRun(10, func() {
		var r Rehearsal
		r.Begin(m)
		isFirstAnswer = r.NoteCorrection(correction(1, 9), never)
		for i := range maxDrafted + 1 {
			r.NoteCorrection(draft(nth(i)), never)
		}
		isLastAnswer = r.NoteCorrection(correction(nth(maxDrafted), 9), never)
	})
	assert.True(t, isFirstAnswer)
	assert.True(t, isLastAnswer)
	assert.Zero(t, allocations)
	assert.Equal(t, fullMemory(1), m)
}
