"""Finds close approaches (conjunctions) between satellites, and their collision probabilities.

| file             | purpose                                                          |
|------------------|------------------------------------------------------------------|
| `screening.py`   | finds all close approaches in a catalogue                        |
| `messages.py`    | parses CCSDS conjunction data messages (CDM)                     |
| `probability.py` | computes a message's collision probability with Foster's method  |
| `report.py`      | describes the conjunctions that either source gives              |
"""
