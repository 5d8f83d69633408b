"""Answers for people: routes, timelines, regions, conjunctions, pictures and exports."""
