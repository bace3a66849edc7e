--
-- PostgreSQL database dump
--

\restrict IzwoVyRhhxlfHUE9Mm9Ka7uCE5j5wkyVavrYgasNt1naVJh4HlSXhtJL7nWCyzi

-- Dumped from database version 15.18 (Debian 15.18-0+deb12u1)
-- Dumped by pg_dump version 15.18 (Debian 15.18-0+deb12u1)

SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

--
-- Name: push_log_change(); Type: FUNCTION; Schema: public; Owner: -
--

CREATE FUNCTION public.push_log_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'public', 'pg_temp'
    AS $_$
DECLARE
	-- A transaction logs this many changes, and then one row for all the rest.
	max_logged CONSTANT INT = 10000;
	-- It counts them in a setting, which is null or empty at first.
	logged INT = coalesce(nullif(current_setting('push_.logged', true), ''), '0');
	account TEXT = coalesce(NEW.account, OLD.account);
	tag BIGINT = 0;
	enabled BIGINT = 0;
BEGIN
	IF logged > max_logged THEN
		RETURN NULL;
	END IF;
	-- A log that is gone or out of reach must not stop changes. Nor may another
	-- role's log be written with these rights. Servers check the same conditions,
	-- and then do without the log (feed_queries.go).
	IF NOT EXISTS (
		SELECT FROM pg_catalog.pg_class WHERE oid = to_regclass('push_changes')
			AND pg_get_userbyid(relowner) = current_user
			AND has_table_privilege(oid, 'SELECT')
			AND has_table_privilege(oid, 'INSERT')
			AND has_table_privilege(oid, 'DELETE')
			AND NOT relforcerowsecurity
			-- Another table may have taken the name of the log.
			AND 3 = (SELECT count(*) FROM pg_catalog.pg_attribute
				WHERE attrelid = pg_class.oid AND attname IN ('txid', 'tag', 'enabled'))
	) THEN
		RETURN NULL;
	END IF;
	PERFORM set_config('push_.logged', (logged + 1)::text, true);

	IF logged = max_logged OR TG_OP = 'TRUNCATE' OR OLD.account <> NEW.account THEN
		tag = 0; -- the change concerns more than one account
	ELSIF getdatabaseencoding() <> 'UTF8' AND account !~ '^[ -~]*$' THEN
		tag = 0; -- only printable ASCII surely has the numbers of Unicode
	ELSE
		FOR i IN 1 .. length(account) LOOP
			tag = (tag * 1000003 + ascii(substr(account, i, 1))) % 16777213;
		END LOOP;
		tag = tag + 1;
	END IF;
	IF TG_OP = 'INSERT' OR NEW.enabled <> OLD.enabled THEN
		enabled = NEW.enabled;
	END IF;
	INSERT INTO push_changes VALUES (txid_current(), tag, enabled);

	-- Now and then, trim the log. Keep the rows since the oldest transaction that
	-- still runs, and 20,000 rows before those.
	IF random() < 0.001 THEN
		DELETE FROM push_changes WHERE txid < (
			SELECT txid FROM push_changes
			WHERE txid < txid_snapshot_xmin(txid_current_snapshot())
			ORDER BY txid DESC OFFSET 20000 LIMIT 1);
	END IF;
	RETURN NULL;
END $_$;


SET default_tablespace = '';

SET default_table_access_method = heap;

--
-- Name: push_changes; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_changes (
    txid bigint NOT NULL,
    tag integer NOT NULL,
    enabled bigint NOT NULL
);

ALTER TABLE ONLY public.push_changes REPLICA IDENTITY FULL;


--
-- Name: push_kept; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_kept (
    owner text NOT NULL COLLATE pg_catalog."C",
    account text NOT NULL COLLATE pg_catalog."C",
    state bytea NOT NULL,
    key_id text NOT NULL
);


--
-- Name: push_registrations; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_registrations (
    account text NOT NULL COLLATE pg_catalog."C",
    service text NOT NULL COLLATE pg_catalog."C",
    node text NOT NULL COLLATE pg_catalog."C",
    options bytea,
    key_id text NOT NULL,
    client text NOT NULL,
    enabled bigint NOT NULL,
    errors bigint NOT NULL,
    refusals bigint NOT NULL,
    succeeded bigint NOT NULL,
    disabled bigint NOT NULL,
    cause text NOT NULL,
    failing bigint DEFAULT 0 NOT NULL,
    wishes bytea
)
WITH (fillfactor='90');


--
-- Name: COLUMN push_registrations.key_id; Type: COMMENT; Schema: public; Owner: -
--

COMMENT ON COLUMN public.push_registrations.key_id IS 'client_encoding=UTF8';


--
-- Name: push_schema; Type: TABLE; Schema: public; Owner: -
--

CREATE TABLE public.push_schema (
    version bigint NOT NULL
);

ALTER TABLE ONLY public.push_schema REPLICA IDENTITY FULL;


--
-- Name: push_visible_changes; Type: VIEW; Schema: public; Owner: -
--

CREATE VIEW public.push_visible_changes AS
 SELECT push_changes.txid,
    push_changes.tag,
    push_changes.enabled
   FROM public.push_changes
  WHERE (EXISTS ( SELECT
           FROM pg_trigger
          WHERE ((pg_trigger.tgfoid = ('public.push_log_change'::regproc)::oid) AND has_table_privilege(pg_trigger.tgrelid, 'SELECT'::text))));


--
-- Data for Name: push_changes; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_changes VALUES (0, 0, 0);
INSERT INTO public.push_changes VALUES (727, 8153241, 1770091506000000000);
INSERT INTO public.push_changes VALUES (729, 14660334, 1770091506000000000);


--
-- Data for Name: push_kept; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_kept VALUES (' seed', '', '\x46334a444a5a344c414643445144513357424759575954443448', '');
INSERT INTO public.push_kept VALUES (' lease 02d9e265e1a9a094 0', '', '\x313739393538353539383432312030203020643239643938363263636137346438312031303732312043414d56454c5149494c465653363645414a593753325a4b584c', 'QFU5XIUXDBL2EALM62DR4G7Y35');
INSERT INTO public.push_kept VALUES ('', 'juliet@example.com', '\x01b26d0824021f126a756c696574406578616d706c652e636f6da889cb9997e4b4f9310100000410d81bca8f6af9dbb4883392d2784e9f34061710707573682e6578616d706c652e6e65740570686f6e650a390001000001f1453d46acaef772f8fc9bb40d0001adf210ad96e0b907ade9d382140001000000000001010000000109f1453d46acaef772ec011110f0453d46acaef772b3b085ed0e00000017080104adee09adf210790600a7bed1da0d7f0b6578616d706c652e636f6d', '');
INSERT INTO public.push_kept VALUES (' lease 02d9e265e1a9a094 1', '', '\x313739393538353539383433352030203020643239643938363263636137346438312031303732312043414d56454c5149494c465653363645414a593753325a4b584c', '7IJERQ74S2K25PGZXNZDHDJRIU');
INSERT INTO public.push_kept VALUES (' shelf 1 ', 'nurse@example.com', '\x01e0171267021e116e75727365406578616d706c652e636f6da68589a697e4b4f9310100000410a87d57021a39f662b842032ad90a0c64061710707573682e6578616d706c652e6e65740570686f6e650a390001000001e98743ead67cafd3f8fc9bb40d0001d1c011ddc5dfb907d190e088200001000000000001010000000109e98743ead67cafd3c401110fe88743ead67cafd395d6d26600000017080104dd9d09d1c011790600e7bba29b0f7f0b6578616d706c652e636f6d', '');
INSERT INTO public.push_kept VALUES (' replies 001799585598 G25EUYSDAVSR6RTN ab12', '', '\x7b2246726f6d223a22707573682e6578616d706c652e6e6574222c224944223a226162313263643334222c224d617942654951223a747275652c224d617942654d657373616765223a66616c73652c224572726f72223a7b2254797065223a2277616974222c22436f6e646974696f6e223a227265736f757263652d636f6e73747261696e74222c2254657874223a225c7530303363627573795c7530303365227d2c22584d4c223a6e756c6c7d', '');


--
-- Data for Name: push_registrations; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_registrations VALUES ('juliet@example.com', 'push.example.net', 'phone', '\x5b7b22766172223a22464f524d5f54595045222c2274797065223a2268696464656e222c2276616c756573223a5b22687474703a2f2f6a61626265722e6f72672f70726f746f636f6c2f707562737562237075626c6973682d6f7074696f6e73225d7d2c7b22766172223a22736563726574222c2276616c756573223a5b2233663261396330643762653134653535225d7d5d', '', 'a3d1f0c2-5e0b-4c55-8d6e-0f1d2c3b4a59', 1770091506000000000, 0, 0, 0, 0, '', 0, NULL);
INSERT INTO public.push_registrations VALUES ('nurse@example.com', 'push.example.net', 'phone', '\x5b7b22766172223a22464f524d5f54595045222c2274797065223a2268696464656e222c2276616c756573223a5b22687474703a2f2f6a61626265722e6f72672f70726f746f636f6c2f707562737562237075626c6973682d6f7074696f6e73225d7d2c7b22766172223a22736563726574222c2276616c756573223a5b2233663261396330643762653134653535225d7d5d', '', 'a3d1f0c2-5e0b-4c55-8d6e-0f1d2c3b4a59', 1770091506000000000, 0, 0, 0, 0, '', 0, NULL);


--
-- Data for Name: push_schema; Type: TABLE DATA; Schema: public; Owner: -
--

INSERT INTO public.push_schema VALUES (2);


--
-- Name: push_kept push_kept_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.push_kept
    ADD CONSTRAINT push_kept_pkey PRIMARY KEY (owner, account);


--
-- Name: push_registrations push_registrations_pkey; Type: CONSTRAINT; Schema: public; Owner: -
--

ALTER TABLE ONLY public.push_registrations
    ADD CONSTRAINT push_registrations_pkey PRIMARY KEY (account, service, node);


--
-- Name: push_changes_txid; Type: INDEX; Schema: public; Owner: -
--

CREATE INDEX push_changes_txid ON public.push_changes USING btree (txid);


--
-- Name: push_registrations push_log_row; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER push_log_row AFTER INSERT OR DELETE ON public.push_registrations FOR EACH ROW EXECUTE FUNCTION public.push_log_change();

ALTER TABLE public.push_registrations ENABLE ALWAYS TRIGGER push_log_row;


--
-- Name: push_registrations push_log_truncate; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER push_log_truncate AFTER TRUNCATE ON public.push_registrations FOR EACH STATEMENT EXECUTE FUNCTION public.push_log_change();

ALTER TABLE public.push_registrations ENABLE ALWAYS TRIGGER push_log_truncate;


--
-- Name: push_registrations push_log_update; Type: TRIGGER; Schema: public; Owner: -
--

CREATE TRIGGER push_log_update AFTER UPDATE ON public.push_registrations FOR EACH ROW WHEN ((((((((old.account IS DISTINCT FROM new.account) OR (old.service IS DISTINCT FROM new.service)) OR (old.node IS DISTINCT FROM new.node)) OR (old.options IS DISTINCT FROM new.options)) OR (old.wishes IS DISTINCT FROM new.wishes)) OR (old.client IS DISTINCT FROM new.client)) OR (old.disabled IS DISTINCT FROM new.disabled))) EXECUTE FUNCTION public.push_log_change();

ALTER TABLE public.push_registrations ENABLE ALWAYS TRIGGER push_log_update;


--
-- PostgreSQL database dump complete
--

\unrestrict IzwoVyRhhxlfHUE9Mm9Ka7uCE5j5wkyVavrYgasNt1naVJh4HlSXhtJL7nWCyzi

